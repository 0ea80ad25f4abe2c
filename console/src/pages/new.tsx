// Creates a document. Never overwrites an existing one.

import { Editor } from "../editor.js";
import { Folders, type PageProps, Title } from "../parts.js";
import { address, go } from "../route.js";

export function New({ route }: PageProps) {
  const folder = route.field("key");
  const done = (version: bigint | undefined, key: string): void =>
    go(
      version === undefined ? address("keys", { prefix: folder }) : address("document", { key }),
      true,
    );
  return (
    <>
      <Folders of={folder} />
      <Title text="New document" />
      <Editor name="" base={undefined} folder={folder} done={done} />
    </>
  );
}
