// Encodes pipelined calls, and decodes their results.
//
// The generated code works by reflection, which costs more than all the rest of a small call. The envelopes, and the
// messages of Get, Put and Delete, therefore list their fields here. tests/codec.test.ts compares them with the generated code.

import { create, fromBinary, toBinary, type DescMethodUnary, type MessageInitShape } from "@bufbuild/protobuf";
import { BinaryReader, BinaryWriter, WireType } from "@bufbuild/protobuf/wire";

import { StatusSchema, type Status } from "../gen/google/rpc/status_pb.js";
import type { DeleteRequestSchema, DeleteResponse, GetRequestSchema, GetResponse, PutRequestSchema, PutResponse } from "../gen/kvstore/v1/kv_pb.js";
import { KvService } from "../gen/kvstore/v1/kv_pb.js";

/** A larger request has its own RPC. */
const REQUEST_BYTES_MAX = 16 << 10;

/** Each call and each message is written in one synchronous step, so all pipelines share this writer's buffer. */
const WRITER = new BinaryWriter();

/** The wire format of one method. */
export interface Codec<Request = unknown> {
  readonly name: string;
  /** Writes the request's fields to `WRITER`. */
  write(request: Request): void;
  read(response: Uint8Array): unknown;
}

function writeString(field: number, value: string | undefined): void {
  if (value !== undefined) {
    WRITER.tag(field, WireType.LengthDelimited).string(value);
  }
}

function writeUint32(field: number, value: number | undefined): void {
  if (value !== undefined) {
    WRITER.tag(field, WireType.Varint).uint32(value);
  }
}

function writeUint64(field: number, value: bigint | undefined): void {
  if (value !== undefined) {
    WRITER.tag(field, WireType.Varint).uint64(value);
  }
}

const get: Codec<MessageInitShape<typeof GetRequestSchema>> = {
  name: "Get",
  write(request) {
    writeString(1, request.key || undefined);
    writeUint32(2, request.consistency || undefined);
    writeString(3, request.pointer);
  },
  read(message) {
    const response: GetResponse = { $typeName: "kvstore.v1.GetResponse", key: "", content: { case: undefined }, version: 0n };
    for (const reader = new BinaryReader(message); reader.pos < reader.len; ) {
      const [field, type] = reader.tag();
      if (field === 1) response.key = reader.string();
      else if (field === 2) response.content = { case: "value", value: reader.string() };
      else if (field === 3) response.content = { case: "raw", value: copy(reader.bytes()) };
      else if (field === 4) response.version = BigInt(reader.uint64());
      else if (field === 5) response.ttl = reader.uint32();
      else if (field === 6) response.lease = BigInt(reader.uint64());
      else reader.skip(type, field);
    }
    return response;
  },
};

const put: Codec<MessageInitShape<typeof PutRequestSchema>> = {
  name: "Put",
  write(request) {
    const { content } = request;
    writeString(1, request.key || undefined);
    if (content?.case === "raw") {
      WRITER.tag(3, WireType.LengthDelimited).bytes(content.value);
    } else {
      writeString(2, content?.value);
    }
    writeUint32(4, request.ttl);
    writeUint64(5, request.ifVersion);
    writeString(6, request.requestId);
    writeUint32(7, request.keepTtl ? 1 : undefined);
    writeUint64(8, request.lease);
    writeString(9, request.comment);
    writeUint32(10, request.ifExists ? 1 : undefined);
  },
  read(message) {
    const response: PutResponse = { $typeName: "kvstore.v1.PutResponse", version: 0n };
    for (const reader = new BinaryReader(message); reader.pos < reader.len; ) {
      const [field, type] = reader.tag();
      if (field === 1) response.version = BigInt(reader.uint64());
      else reader.skip(type, field);
    }
    return response;
  },
};

const remove: Codec<MessageInitShape<typeof DeleteRequestSchema>> = {
  name: "Delete",
  write(request) {
    writeString(1, request.key || undefined);
    writeUint64(2, request.ifVersion);
    writeString(3, request.requestId);
    writeString(4, request.comment);
  },
  read(message) {
    const response: DeleteResponse = { $typeName: "kvstore.v1.DeleteResponse", deleted: false };
    for (const reader = new BinaryReader(message); reader.pos < reader.len; ) {
      const [field, type] = reader.tag();
      if (field === 1) response.deleted = reader.bool();
      else reader.skip(type, field);
    }
    return response;
  },
};

function generated({ name, input, output }: DescMethodUnary): Codec<MessageInitShape<DescMethodUnary["input"]>> {
  return {
    name,
    write: (request) => void WRITER.raw(toBinary(input, create(input, request))),
    read: (message) => fromBinary(output, copy(message)),
  };
}

/** A result must not refer to the received data, which may be a part of one of Node's shared buffers. */
function copy(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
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

/** Encodes a PipelinedCall. Returns `undefined` if the request is too large or invalid, which its unary RPC then reports. */
export function encodeCall(call: CallFields, timeoutMs: number): Uint8Array | undefined {
  try {
    writeString(1, call.codec.name);
    WRITER.tag(2, WireType.LengthDelimited).fork();
    call.codec.write(call.request);
    WRITER.join();
    writeUint32(3, Math.min(timeoutMs, 0xffff_ffff));
    writeString(4, call.traceparent);
    writeString(5, call.tracestate);
  } catch {
    WRITER.finish();
    return undefined;
  }

  const encoded = WRITER.finish();
  return encoded.length <= REQUEST_BYTES_MAX ? encoded : undefined;
}

/** Encodes a PipelineRequest. */
export function encodeMessage(calls: readonly Uint8Array[]): Uint8Array {
  for (const call of calls) {
    WRITER.tag(1, WireType.LengthDelimited).bytes(call);
  }
  return WRITER.finish();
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
  let epoch: bigint | undefined;
  for (const reader = new BinaryReader(message); reader.pos < reader.len; ) {
    const [field, type] = reader.tag();
    if (field === 1) readResult(reader, receiver);
    else if (field === 2) epoch = BigInt(reader.uint64()) || undefined;
    else reader.skip(type, field);
  }
  return epoch;
}

function readResult(reader: BinaryReader, receiver: ResultReceiver): void {
  let index = 0;
  let response: Uint8Array | undefined;
  let status: Uint8Array | undefined;
  let isDeclined = false;
  // Protobuf allows any order of fields, and the response cannot be decoded without the index.
  for (const end = reader.uint32() + reader.pos; reader.pos < end; ) {
    const [field, type] = reader.tag();
    if (field === 1) index = reader.uint32();
    else if (field === 2) response = reader.bytes();
    else if (field === 3) status = reader.bytes();
    else if (field === 4) isDeclined = reader.bool();
    else reader.skip(type, field);
  }

  const codec = receiver.codecOf(index);
  if (codec === undefined) {
    return;
  }
  if (response !== undefined) {
    receiver.succeeded(index, codec.read(response));
  } else if (status !== undefined) {
    receiver.failed(index, fromBinary(StatusSchema, copy(status)));
  } else if (isDeclined) {
    receiver.declined(index);
  }
}
