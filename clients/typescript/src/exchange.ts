// gRPC calls with a single request message, made directly on Node's HTTP/2 streams.
//
// Connect runs every call through several async generators and abort controllers, which cost more than the rest of a
// small call together. Long-lived streams still use Connect.

import { constants, type ClientHttp2Stream, type IncomingHttpHeaders, type OutgoingHttpHeaders } from "node:http2";
import { setImmediate } from "node:timers";

import { create, fromBinary, isMessage, toBinary, type DescMessage, type DescMethod, type Message } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { Code, ConnectError, type Transport } from "@connectrpc/connect";

import { StatusSchema } from "../gen/google/rpc/status_pb.js";
import { PipelineService, PutRequestSchema, type PipelineResponse } from "../gen/kvstore/v1/kv_pb.js";
import { errorOfStatus } from "./errors.js";
import type { Token } from "./login.js";
import { isPlain, type PipelineTransport } from "./pipeline.js";
import type { ConnectionPool } from "./pool.js";

/** The size of the gRPC frame header: a compression flag and the length. */
export const FRAME_HEAD_BYTES = 5;

/** The length from which the value of a put is encoded directly into its frame. */
const LARGE_TEXT_LENGTH = 4 << 10;

/** gRPC's codes for the HTTP errors of a proxy. */
const HTTP_CODES: Readonly<Record<number, Code>> = {
  400: Code.Internal,
  401: Code.Unauthenticated,
  403: Code.PermissionDenied,
  404: Code.Unimplemented,
  429: Code.Unavailable,
  502: Code.Unavailable,
  503: Code.Unavailable,
  504: Code.Unavailable,
};

/** Receives each response message, with kvstore's own response headers. Its trailers are added to them later. */
type Receiver = (message: Message, header: Headers) => void;

interface CallOptions {
  readonly timeoutMs: number | undefined;
  readonly headers: HeadersInit | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** Makes calls on the connections to one node. */
export class Exchanges {
  readonly #noTrailer = new Headers();

  constructor(
    private readonly pool: ConnectionPool,
    private readonly token: Token | undefined,
  ) {}

  readonly unary = (async (...[method, signal, timeoutMs, headers, input]: Parameters<Transport["unary"]>) => {
    const received: [Message, Headers][] = [];
    await this.#run(method, create(method.input, input), { timeoutMs, headers, signal }, (...response) => {
      if (received.push(response) > 1) {
        throw new ConnectError("protocol error: a unary call has several responses", Code.Internal);
      }
    });

    if (received[0] === undefined) {
      throw new ConnectError("protocol error: a unary call has no response", Code.Internal);
    }
    const [message, header] = received[0];
    return { stream: false, service: method.parent, method, header, message, trailer: this.#noTrailer };
  }) as Transport["unary"];

  readonly pipelines: PipelineTransport = {
    defer: setImmediate,
    send: (request, timeoutMs, headers, receive) =>
      this.#run(PipelineService.method.pipeline, request, { timeoutMs, headers }, (message, header) => receive(message as PipelineResponse, header)),
  };

  #run(method: DescMethod, request: Message, { timeoutMs, headers, signal }: CallOptions, receive: Receiver): Promise<void> {
    const body = encode(method.input, request);
    const sent = this.#headers(headers, timeoutMs);

    return new Promise((resolve, reject) => {
      let stream: ClientHttp2Stream | undefined;
      let hasEnded = false;
      const end = (error?: unknown): void => {
        hasEnded = true;
        clearTimeout(timer);
        signal?.removeEventListener("abort", abort);
        if (error === undefined) {
          resolve();
        } else {
          stream?.close(constants.NGHTTP2_CANCEL);
          reject(ConnectError.from(error, Code.Unavailable));
        }
      };

      const expire = (): void => end(new ConnectError("the operation timed out", Code.DeadlineExceeded));
      const timer = timeoutMs === undefined ? undefined : setTimeout(expire, timeoutMs);
      const abort = (): void => end(ConnectError.from(signal?.reason, Code.Canceled));
      signal?.addEventListener("abort", abort);
      if (signal?.aborted) {
        return abort();
      }

      const start = (opened: ClientHttp2Stream): void => {
        stream = opened.on("error", end);
        if (hasEnded) {
          stream.close(constants.NGHTTP2_CANCEL);
          return;
        }
        readResponse(stream, (bytes, header) => receive(fromBinary(method.output, bytes), header), end);
        stream.end(body);
      };
      this.pool.request("POST", `/${method.parent.typeName}/${method.name}`, sent, {}).then(start).catch(end);
    });
  }

  #headers(given: HeadersInit | undefined, timeoutMs: number | undefined): OutgoingHttpHeaders {
    const own = isPlain(given) ? given : Object.fromEntries(new Headers(given));
    const headers: OutgoingHttpHeaders = { "user-agent": "kvstore-node", ...own, "content-type": "application/grpc", te: "trailers" };
    if (timeoutMs !== undefined) {
      headers["grpc-timeout"] = `${timeoutMs}m`;
    }

    const token = this.token?.();
    if (token !== undefined) {
      headers.authorization = `Bearer ${token}`;
    }
    return headers;
  }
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

/** Frames a message, of which the caller writes the last `restBytes` itself. */
function frame(message: Uint8Array, restBytes = 0): Buffer {
  const framed = Buffer.allocUnsafe(FRAME_HEAD_BYTES + message.length + restBytes);
  framed[0] = 0;
  framed.writeUInt32BE(message.length + restBytes, 1);
  framed.set(message, FRAME_HEAD_BYTES);
  return framed;
}

/** Passes the messages of a response to `receive`, and then calls `end` once or more, with the error if there is one. */
function readResponse(stream: ClientHttp2Stream, receive: (message: Uint8Array, header: Headers) => void, end: (error?: unknown) => void): void {
  const header = new Headers();
  const frames = new FrameReader();
  let status: IncomingHttpHeaders = {};
  let hasEnded = false;
  const finish = (error: unknown): void => {
    hasEnded = true;
    end(error);
  };

  const record = (received: IncomingHttpHeaders): void => {
    status = received;
    for (const name in received) {
      if (name.startsWith("kvstore-")) {
        header.set(name, String(received[name]));
      }
    }
  };

  stream.on("response", (received) => {
    record(received);
    const error = protocolError(received[":status"] ?? 0, received["content-type"]);
    if (error !== undefined) {
      finish(error);
    }
  });
  stream.on("data", (data: Buffer) => {
    try {
      frames.read(data, (message) => hasEnded || receive(message, header));
    } catch (error) {
      finish(ConnectError.from(error, Code.Internal));
    }
  });
  stream.on("trailers", record);

  const complete = (): void => {
    if (!hasEnded) {
      finish(statusError(status, header) ?? frames.truncation());
    }
  };
  // A stream that is reset closes without its end.
  stream.on("end", complete).on("close", complete);
}

function protocolError(httpStatus: number, contentType: string | undefined): ConnectError | undefined {
  if (httpStatus !== 200) {
    return new ConnectError(`HTTP ${httpStatus}`, HTTP_CODES[httpStatus] ?? Code.Unknown);
  }
  return contentType?.startsWith("application/grpc") ? undefined : new ConnectError(`unsupported content type ${contentType}`, Code.Unknown);
}

/** Returns the error in the trailers, or in the headers of a response without messages. */
function statusError(fields: IncomingHttpHeaders, header: Headers): ConnectError | undefined {
  const { "grpc-status": code, "grpc-message": message = "", "grpc-status-details-bin": details } = fields;
  if (code === "0") {
    return undefined;
  }
  if (code === undefined) {
    return new ConnectError("the stream closed without a status", Code.Unavailable, header);
  }

  try {
    const encoded = details === undefined ? undefined : fromBinary(StatusSchema, Buffer.from(String(details), "base64"));
    return errorOfStatus(encoded ?? create(StatusSchema, { code: Number(code), message: decodeURIComponent(String(message)) }), header);
  } catch {
    return errorOfStatus(create(StatusSchema, { code: Number(code), message: String(message) }), header);
  }
}

/** Splits the data of a response into its messages. */
class FrameReader {
  #chunks: Buffer[] = [];
  #bytes = 0;
  /** The number of bytes before which no message can be complete. */
  #needed = FRAME_HEAD_BYTES;

  read(chunk: Buffer, receive: (message: Uint8Array) => void): void {
    this.#chunks.push(chunk);
    this.#bytes += chunk.length;
    if (this.#bytes < this.#needed) {
      return;
    }

    let data = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks);
    for (;;) {
      this.#needed = FRAME_HEAD_BYTES + (data.length < FRAME_HEAD_BYTES ? 0 : data.readUInt32BE(1));
      if (data.length < this.#needed) {
        break;
      }
      if (data[0] !== 0) {
        throw new ConnectError("protocol error: a response is compressed, although no compression was offered", Code.Internal);
      }

      // A decoded raw value refers to these bytes, and must not expose Node's shared buffers, so copy those.
      const isShared = data.buffer.byteLength !== this.#needed || data === chunk;
      receive(isShared ? new Uint8Array(data.subarray(FRAME_HEAD_BYTES, this.#needed)) : new Uint8Array(data.buffer, FRAME_HEAD_BYTES));
      data = data.subarray(this.#needed);
    }
    this.#chunks = data.length === 0 ? [] : [data];
    this.#bytes = data.length;
  }

  truncation(): ConnectError | undefined {
    return this.#bytes === 0 ? undefined : new ConnectError("protocol error: the last message is incomplete", Code.Internal);
  }
}
