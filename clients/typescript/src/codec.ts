// Encodes pipelined calls, and decodes their results.
//
// The generated code works by reflection, which costs more than all the rest of a small call. The envelopes, and the
// messages of Get, Put and Delete, are therefore written by hand. tests/codec.test.ts compares them with the generated code.

import { create, fromBinary, toBinary, type DescMethodUnary, type MessageInitShape } from "@bufbuild/protobuf";

import { StatusSchema, type Status } from "../gen/google/rpc/status_pb.js";
import type { DeleteRequestSchema, DeleteResponse, GetRequestSchema, GetResponse, PutRequestSchema, PutResponse } from "../gen/kvstore/v1/kv_pb.js";
import { KvService } from "../gen/kvstore/v1/kv_pb.js";
import { Reader, type Writer } from "./protobuf.js";

/** A larger request has its own RPC. */
const REQUEST_BYTES_MAX = 16 << 10;

/** The wire format of one method. */
export interface Codec<Request = unknown> {
  readonly name: string;
  /** Writes the request as field 2 of a PipelinedCall. */
  write(writer: Writer, request: Request): void;
  /** Reads a response that ends at `end`. */
  read(reader: Reader, end: number): unknown;
}

const get: Codec<MessageInitShape<typeof GetRequestSchema>> = {
  name: "Get",
  write(writer, request) {
    const start = writer.begin(2);
    writer.string(1, request.key || undefined);
    writer.uint32(2, request.consistency || undefined);
    writer.string(3, request.pointer);
    writer.end(start);
  },
  read(reader, end) {
    const response: GetResponse = { $typeName: "kvstore.v1.GetResponse", key: "", content: { case: undefined }, version: 0n };
    for (let field = reader.field(end); field !== 0; field = reader.field(end)) {
      if (field === 1) response.key = reader.string();
      else if (field === 2) response.content = { case: "value", value: reader.string() };
      else if (field === 3) response.content = { case: "raw", value: reader.bytes() };
      else if (field === 4) response.version = reader.uint64();
      else if (field === 5) response.ttl = reader.uint32();
      else if (field === 6) response.lease = reader.uint64();
      else reader.skip();
    }
    return response;
  },
};

const put: Codec<MessageInitShape<typeof PutRequestSchema>> = {
  name: "Put",
  write(writer, request) {
    const { content } = request;
    const start = writer.begin(2);
    writer.string(1, request.key || undefined);
    if (content?.case === "raw") {
      writer.bytes(3, content.value);
    } else {
      writer.string(2, content?.value);
    }
    writer.uint32(4, request.ttl);
    writer.uint64(5, request.ifVersion);
    writer.string(6, request.requestId);
    writer.uint32(7, request.keepTtl ? 1 : undefined);
    writer.uint64(8, request.lease);
    writer.string(9, request.comment);
    writer.uint32(10, request.ifExists ? 1 : undefined);
    writer.end(start);
  },
  read(reader, end) {
    const response: PutResponse = { $typeName: "kvstore.v1.PutResponse", version: 0n };
    for (let field = reader.field(end); field !== 0; field = reader.field(end)) {
      if (field === 1) response.version = reader.uint64();
      else reader.skip();
    }
    return response;
  },
};

const remove: Codec<MessageInitShape<typeof DeleteRequestSchema>> = {
  name: "Delete",
  write(writer, request) {
    const start = writer.begin(2);
    writer.string(1, request.key || undefined);
    writer.uint64(2, request.ifVersion);
    writer.string(3, request.requestId);
    writer.string(4, request.comment);
    writer.end(start);
  },
  read(reader, end) {
    const response: DeleteResponse = { $typeName: "kvstore.v1.DeleteResponse", deleted: false };
    for (let field = reader.field(end); field !== 0; field = reader.field(end)) {
      if (field === 1) response.deleted = reader.uint32() !== 0;
      else reader.skip();
    }
    return response;
  },
};

function generated({ name, input, output }: DescMethodUnary): Codec<MessageInitShape<DescMethodUnary["input"]>> {
  return {
    name,
    write: (writer, request) => writer.bytes(2, toBinary(input, create(input, request))),
    read: (reader, end) => fromBinary(output, reader.bytes(end)),
  };
}

/** The methods that can be pipelined. */
export const CODECS = { get, put, delete: remove, patch: generated(KvService.method.patch), touch: generated(KvService.method.touch) };

/** Recognizes most large requests without encoding them. */
export function isLarge(request: unknown): boolean {
  const { key = "", content, patch } = request as { key?: string } & Record<"content" | "patch", { value?: { length: number } } | undefined>;
  return key.length + ((content ?? patch)?.value?.length ?? 0) > REQUEST_BYTES_MAX;
}

/** The members of a PipelinedCall, except its timeout. */
export interface CallFields {
  readonly codec: Codec;
  readonly request: unknown;
  readonly traceparent: string | undefined;
  readonly tracestate: string | undefined;
}

/** Appends a call to a PipelineRequest. Returns false, and writes nothing, if the request is too large. */
export function writeCall(writer: Writer, call: CallFields, timeoutMs: number): boolean {
  const before = writer.length;
  const start = writer.begin(1);
  writer.string(1, call.codec.name);
  call.codec.write(writer, call.request);
  writer.uint32(3, timeoutMs);
  writer.string(4, call.traceparent);
  writer.string(5, call.tracestate);
  writer.end(start);

  if (writer.length - before > REQUEST_BYTES_MAX) {
    writer.length = before;
  }
  return writer.length > before;
}

/** Receives the results of a PipelineResponse, by the index of their call. */
export interface ResultReceiver {
  /** Returns `undefined` if the call no longer waits. */
  codecOf(index: number): Codec | undefined;
  succeeded(index: number, response: unknown): void;
  failed(index: number, status: Status): void;
  declined(index: number): void;
}

/** Decodes a PipelineResponse, and returns its ring epoch if it has one. */
export function readResults(message: Uint8Array, receiver: ResultReceiver): bigint | undefined {
  const reader = new Reader(message);
  let epoch: bigint | undefined;
  for (let field = reader.field(message.length); field !== 0; field = reader.field(message.length)) {
    if (field === 1) readResult(reader, reader.enter(), receiver);
    else if (field === 2) epoch = reader.uint64() || undefined;
    else reader.skip();
  }
  return epoch;
}

function readResult(reader: Reader, end: number, receiver: ResultReceiver): void {
  let index = 0;
  let outcome = 0;
  let outcomeStart = 0;
  // Protobuf allows any order of fields, and the response cannot be decoded without the index.
  for (let field = reader.field(end); field !== 0; field = reader.field(end)) {
    if (field === 1) {
      index = reader.uint32();
    } else if (field === 2 || field === 3) {
      outcome = field;
      outcomeStart = reader.position;
      reader.position = reader.enter();
    } else {
      outcome = field === 4 ? field : outcome;
      reader.skip();
    }
  }

  const codec = receiver.codecOf(index);
  if (codec === undefined || outcome === 0) {
    return;
  }
  if (outcome === 4) {
    receiver.declined(index);
    return;
  }

  reader.position = outcomeStart;
  if (outcome === 2) {
    receiver.succeeded(index, codec.read(reader, reader.enter()));
  } else {
    receiver.failed(index, fromBinary(StatusSchema, reader.bytes()));
  }
  reader.position = end;
}
