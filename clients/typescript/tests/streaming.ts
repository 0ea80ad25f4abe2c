// A fake node that serves Multiplex, and records its calls.

import { once } from "node:events";
import http2, { type IncomingHttpHeaders, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";

import { PipelineRequestSchema, PipelineResponseSchema, type PipelinedCall } from "../gen/kvstore/v1/kv_pb.js";
import { frame, FRAME_HEAD_BYTES } from "../src/framing.js";

export interface StreamingNode {
  readonly url: string;
  /** The request headers of each stream. */
  readonly streams: IncomingHttpHeaders[];
  readonly messages: PipelinedCall[][];
  /** The number of other RPCs, which fail as unimplemented. */
  others: number;
  epoch: bigint;
}

/** Starts a node that accepts sequenced ids, and answers every call on a stream with an empty response. */
export async function streamingNode(t: TestContext): Promise<StreamingNode> {
  const server = http2.createServer().listen(0, "127.0.0.1");
  server.on("session", (session) => t.after(() => session.destroy()));
  t.after(() => void server.close());
  await once(server, "listening");
  const node: StreamingNode = { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, streams: [], messages: [], others: 0, epoch: 0n };

  server.on("stream", (stream: ServerHttp2Stream, headers) => {
    stream.on("error", () => undefined);
    if (headers[":path"]?.endsWith("/Multiplex")) {
      node.streams.push(headers);
      serve(node, stream);
    } else {
      node.others++;
      stream.respond({ ":status": 404 }, { endStream: true });
    }
  });
  return node;
}

function serve(node: StreamingNode, stream: ServerHttp2Stream): void {
  stream.respond({ "content-type": "application/grpc", "kvstore-sequences": "1" }, { waitForTrailers: true });
  stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" })).on("end", () => stream.end());

  let index = 0;
  let data = Buffer.alloc(0);
  stream.on("data", (chunk: Buffer) => {
    data = Buffer.concat([data, chunk]);
    while (data.length >= FRAME_HEAD_BYTES && data.length >= FRAME_HEAD_BYTES + data.readUInt32BE(1)) {
      const end = FRAME_HEAD_BYTES + data.readUInt32BE(1);
      const { calls } = fromBinary(PipelineRequestSchema, data.subarray(FRAME_HEAD_BYTES, end));
      data = data.subarray(end);
      node.messages.push(calls);

      const results = calls.map(() => ({ index: index++, outcome: { case: "response", value: new Uint8Array() } as const }));
      stream.write(frame(toBinary(PipelineResponseSchema, create(PipelineResponseSchema, { results, epoch: node.epoch }))));
    }
  });
}
