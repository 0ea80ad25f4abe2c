// Unary gRPC calls, made directly on Node's HTTP/2 streams.
//
// Connect runs every call through several async generators and abort controllers, which cost more than the rest of a
// small call together. Long-lived streams still use Connect.

import type { ClientHttp2Stream, OutgoingHttpHeaders } from "node:http2";

import { create, fromBinary, isMessage, toBinary, type DescMessage, type Message } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { Code, ConnectError, type Transport, type UnaryResponse } from "@connectrpc/connect";

import { PutRequestSchema } from "../gen/kvstore/v1/kv_pb.js";
import type { Connection } from "./connection.js";
import { frame, FRAME_HEAD_BYTES, readResponse, requestHeaders } from "./framing.js";
import type { Token } from "./login.js";
import { EPOCH_HEADER } from "./pipeline.js";
import { cancelStream, type Session } from "./session.js";
import { onAbort } from "./signals.js";
import { time } from "./time.js";

/** The length from which the value of a put is encoded directly into its frame. */
const LARGE_TEXT_LENGTH = 4 << 10;

const NO_HEADERS = new Headers();

type Unary = Parameters<Transport["unary"]>;

/** Returns the function that makes unary calls on a connection. */
export function unaryCalls(connection: Connection, token: Token | undefined): Transport["unary"] {
  const unary = async (...[method, signal, timeoutMs, headers, input]: Unary): Promise<UnaryResponse> => {
    if (signal?.aborted) {
      throw ConnectError.from(signal.reason, Code.Canceled);
    }

    const sent = requestHeaders(method, token?.(), ownHeaders(headers));
    if (timeoutMs !== undefined) {
      sent["grpc-timeout"] = `${timeoutMs}m`;
    }
    return exchange(connection.session(), method, sent, encode(method.input, create(method.input, input)), timeoutMs, signal);
  };
  return unary as Transport["unary"];
}

/** Runs one call. It drops `body` when the call ends, because a blocked socket can keep the stream's listeners alive. */
function exchange(
  session: Session,
  method: Unary[0],
  sent: OutgoingHttpHeaders,
  body: Buffer | undefined,
  timeoutMs: number | undefined,
  signal: AbortSignal | undefined,
): Promise<UnaryResponse> {
  return new Promise((resolve, reject) => {
    let stream: ClientHttp2Stream | undefined;
    let header = NO_HEADERS;
    let message: Message | undefined;

    const end = (error: unknown): void => {
      body = undefined;
      time.clearTimeout(timer);
      forgetSignal();
      if (error === undefined && message !== undefined) {
        resolve({ stream: false, service: method.parent, method, header, message, trailer: NO_HEADERS });
        return;
      }
      if (stream !== undefined) {
        cancelStream(stream);
      }
      reject(ConnectError.from(error ?? new ConnectError("protocol error: a unary call has no response", Code.Internal), Code.Unavailable));
    };
    const abandon = (error: ConnectError): void => {
      session.abandoned();
      end(error);
    };
    const expire = (): void => abandon(new ConnectError("the operation timed out", Code.DeadlineExceeded));
    const timer = timeoutMs === undefined ? undefined : time.setTimeout(expire, timeoutMs);
    const forgetSignal = onAbort(signal, () => abandon(ConnectError.from(signal?.reason, Code.Canceled)));

    const start = (opened: ClientHttp2Stream): void => {
      stream = opened.on("error", end);
      if (body === undefined) {
        cancelStream(stream);
        return;
      }

      readResponse(stream, {
        accepted: (received) => {
          header = received;
        },
        received: (bytes) => {
          if (message !== undefined) {
            throw new ConnectError("protocol error: a unary call has several responses", Code.Internal);
          }
          message = fromBinary(method.output, unshared(bytes));
        },
        ended: end,
      });
      stream.end(body);
    };
    session.request(sent).then(start).catch(end);
  });
}

/** Validates and normalizes the caller's headers. Most calls have only the epoch, which needs neither. */
function ownHeaders(given: HeadersInit | undefined): OutgoingHttpHeaders | undefined {
  for (const name in given) {
    if (name !== EPOCH_HEADER) {
      return Object.fromEntries(new Headers(given));
    }
  }
  return given as OutgoingHttpHeaders | undefined;
}

/** A decoded raw value refers to its message, and must not expose Node's shared buffers, so this copies those. */
function unshared(message: Uint8Array): Uint8Array {
  const isShared = message.buffer.byteLength !== FRAME_HEAD_BYTES + message.length;
  return isShared ? new Uint8Array(message) : new Uint8Array(message.buffer, message.byteOffset, message.length);
}

function encode(schema: DescMessage, request: Message): Buffer {
  if (!isMessage(request, PutRequestSchema) || request.content.case !== "value" || request.content.value.length < LARGE_TEXT_LENGTH) {
    return frame(toBinary(schema, request));
  }

  // `toBinary` would allocate several times the text's size, which soon forces a garbage collection. Protobuf fields may
  // come in any order, so the text can follow the others.
  const text = request.content.value;
  const textBytes = Buffer.byteLength(text);
  const others = toBinary(PutRequestSchema, { ...request, content: { case: undefined } });
  const head = new BinaryWriter().raw(others).tag(PutRequestSchema.field.value.number, WireType.LengthDelimited).uint32(textBytes).finish();

  const framed = frame(head, textBytes);
  framed.write(text, framed.length - textBytes);
  return framed;
}
