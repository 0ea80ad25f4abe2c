// Makes protobuf decode strings exactly. Its default decoder drops a leading U+FEFF, so the console
// would show, export and delete such a key under another key's name.

import { configureTextEncoding, getTextEncoding } from "@bufbuild/protobuf/wire";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

configureTextEncoding({ ...getTextEncoding(), decodeUtf8: (bytes) => decoder.decode(bytes) });
