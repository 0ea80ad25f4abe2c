import { create, type DescMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";

/** Replaces the responses of one method with a gRPC-Web message. */
export async function respond<Schema extends DescMessage>(
  page: Page,
  method: string,
  schema: Schema,
  message: MessageInitShape<Schema>,
): Promise<void> {
  const bytes = toBinary(schema, create(schema, message));
  const header = Buffer.alloc(5);
  header.writeUInt32BE(bytes.length, 1);

  const body = Buffer.concat([header, bytes, Buffer.from("\x80\0\0\0\x0dgrpc-status:0", "latin1")]);
  await page.route(`**/${method}`, (route) =>
    route.fulfill({ contentType: "application/grpc-web+proto", body }),
  );
}
