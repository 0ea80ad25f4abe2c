// Makes Protobuf-ES decode strings exactly. Its default decoder treats a leading U+FEFF as a byte order mark and drops
// it, so a range or watch would report such a key under another key's name.

import { configureTextEncoding, getTextEncoding } from "@bufbuild/protobuf/wire";

const BYTE_ORDER_MARK = Uint8Array.of(0xef, 0xbb, 0xbf);

/** Corrects the decoder unless it is already exact. The change is global, because Protobuf-ES has no per-call option. */
export function keepByteOrderMarks(): void {
  const encoding = getTextEncoding();
  if (encoding.decodeUtf8(BYTE_ORDER_MARK) !== "") {
    return;
  }
  configureTextEncoding({
    ...encoding,
    decodeUtf8(bytes, strict) {
      const text = encoding.decodeUtf8(bytes, strict);
      return bytes[0] === 0xef && bytes[1] === 0xbb && bytes[2] === 0xbf ? `\ufeff${text}` : text;
    },
  });
}
