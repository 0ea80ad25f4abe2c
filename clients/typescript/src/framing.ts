// The gRPC protocol on a Node HTTP/2 stream: request headers, message frames and the status.

import type { ClientHttp2Stream, IncomingHttpHeaders, OutgoingHttpHeaders } from "node:http2";

import { create, fromBinary, type DescMethod } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { StatusSchema } from "../gen/google/rpc/status_pb.js";
import { errorOfStatus } from "./errors.js";

/** The size of the gRPC frame header: a compression flag and the length. */
export const FRAME_HEAD_BYTES = 5;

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

export interface ResponseListener {
  /** Receives kvstore's own response headers, unless they end the RPC. The trailers are added to them later. */
  accepted(header: Headers): void;
  /** Receives each message, which may be a part of one of Node's shared buffers. */
  received(message: Uint8Array): void;
  ended(error: unknown): void;
}

export function requestHeaders(method: DescMethod, token: string | undefined, own?: OutgoingHttpHeaders): OutgoingHttpHeaders {
  const headers: OutgoingHttpHeaders = { "user-agent": "kvstore-node", ...own, "content-type": "application/grpc", te: "trailers" };
  headers[":method"] = "POST";
  headers[":path"] = `/${method.parent.typeName}/${method.name}`;
  if (token !== undefined) {
    headers.authorization = `Bearer ${token}`;
  }
  return headers;
}

/** Frames a message, of which the caller writes the last `restBytes` itself. */
export function frame(message: Uint8Array, restBytes = 0): Buffer {
  const framed = Buffer.allocUnsafe(FRAME_HEAD_BYTES + message.length + restBytes);
  framed[0] = 0;
  framed.writeUInt32BE(message.length + restBytes, 1);
  framed.set(message, FRAME_HEAD_BYTES);
  return framed;
}

export function readResponse(stream: ClientHttp2Stream, listener: ResponseListener): void {
  const header = new Headers();
  const frames = new FrameReader();
  let status: IncomingHttpHeaders = {};
  let hasEnded = false;
  const finish = (error: unknown): void => {
    hasEnded = true;
    listener.ended(error);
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
    } else if (received["grpc-status"] === undefined) {
      listener.accepted(header);
    }
  });

  const receive = (message: Uint8Array): void => {
    if (!hasEnded) {
      listener.received(message);
    }
  };
  stream.on("data", (data: Buffer) => {
    try {
      frames.read(data, receive);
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

      receive(data.subarray(FRAME_HEAD_BYTES, this.#needed));
      data = data.subarray(this.#needed);
    }
    this.#chunks = data.length === 0 ? [] : [data];
    this.#bytes = data.length;
  }

  truncation(): ConnectError | undefined {
    return this.#bytes === 0 ? undefined : new ConnectError("protocol error: the last message is incomplete", Code.Internal);
  }
}
