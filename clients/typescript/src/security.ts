// Reads a security directory, which holds the trusted CAs and the client's token or certificate. Node only.
//
// | file | contents |
// |---|---|
// | `ca.crt` | the CAs that verify nodes; defaults to Node's CAs |
// | `token` | the client's access token |
// | `tls.crt`, `tls.key` | the client certificate, presented if there is no token |
// | `present-certificate` | if it exists, the certificate also accompanies a token |
//
// `kvstore cert create` creates such directories. Error messages never include the contents of a key or token.

import { createPrivateKey, type KeyObject, X509Certificate } from "node:crypto";
import { lstatSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";

import { invalid, type KvError } from "./errors.js";
import { time } from "./time.js";

/** An internal client option that disables `KVSTORE_SECURITY_DIR`, so that a test server's clients send no real credential. */
export const IGNORE_ENVIRONMENT = Symbol("ignoreEnvironment");

const FILE_BYTES_MAX = 1 << 20;
/** A `#` at the start of a line or after whitespace, and the rest of that line. */
const COMMENT = /(?<!\S)#[^\n]*/g;
/** How long a token is cached before its file is read again. */
const TOKEN_KEPT_MS = 1_000;
/** How often requests check for a renewed certificate. */
export const CERTIFICATES_KEPT_MS = 500;

/** The part of the options of `tls.connect` that comes from a directory. */
export interface Certificates {
  readonly ca?: Buffer;
  readonly cert?: Buffer;
  readonly key?: Buffer;
}

/**
 * The certificates are reloaded for each connection and twice a second, and the token once a second. If a new file is
 * invalid, the last valid one stays in use, because the files may be in the middle of being replaced.
 */
export class Security {
  readonly #directory: string;
  #token: string | undefined;
  #readAt = time.now();
  #certificates: Certificates;
  #certificatesReadAt = time.now();

  constructor(
    directory: string,
    private readonly tokenKeptMs = TOKEN_KEPT_MS,
  ) {
    this.#directory = directory;
    if (!statSync(directory, { throwIfNoEntry: false })?.isDirectory()) {
      throw invalid("INVALID_SECURITY", `${directory} is not a directory; create it with kvstore cert create`);
    }
    this.#token = this.#readToken();
    this.#certificates = this.#readCertificates();
  }

  token(): string | undefined {
    if (time.now() - this.#readAt >= this.tokenKeptMs) {
      this.#readAt = time.now();
      this.#token = orLast(() => this.#readToken() ?? this.#token, this.#token);
    }
    return this.#token;
  }

  /** Returns the same object until the files change. Reads them unless the last read is more recent than `keptMs`. */
  certificates(keptMs = 0): Certificates {
    if (time.now() - this.#certificatesReadAt >= keptMs) {
      this.#certificatesReadAt = time.now();
      const next = orLast(() => this.#readCertificates(), this.#certificates);
      if (!isDeepStrictEqual(next, this.#certificates) && this.#mayAdopt(next)) {
        this.#certificates = next;
      }
    }
    return this.#certificates;
  }

  /** Returns a message that names the certificate's file if the certificate in use has expired. */
  expiry(): string | undefined {
    const { cert } = this.#certificates;
    const end = cert && new Date(new X509Certificate(cert).validTo);
    if (end === undefined || end.getTime() >= time.wall()) {
      return undefined;
    }
    const remedy = "replace it and tls.key with a valid pair, for example from kvstore cert create --renew";
    return `${join(this.#directory, "tls.crt")} expired at ${end.toISOString()}; ${remedy}`;
  }

  /**
   * Files can be missing while they are replaced, which must not select Node's CAs or the anonymous user. A valid
   * certificate also stays until its successor is valid.
   */
  #mayAdopt({ ca, cert }: Certificates): boolean {
    if (ca === undefined && this.#certificates.ca !== undefined) {
      return false;
    }
    if (this.#certificates.cert === undefined) {
      return true;
    }
    if (cert === undefined) {
      return this.#token !== undefined;
    }
    return Date.parse(new X509Certificate(cert).validFrom) <= time.wall() || this.expiry() !== undefined;
  }

  #readCertificates(): Certificates {
    const ca = this.#read("ca.crt");
    if (ca !== undefined) {
      this.#certificate("ca.crt", ca);
    }
    const authorities = ca === undefined ? {} : { ca };
    const isRequired = this.#read("present-certificate") !== undefined;
    if (this.#token !== undefined && !isRequired) {
      return authorities;
    }
    const [cert, key] = [this.#read("tls.crt"), this.#read("tls.key")];
    if (cert === undefined && isRequired) {
      throw this.#unfit("tls.crt", "is missing, but present-certificate exists");
    }
    if (cert === undefined && key === undefined) {
      return authorities;
    }
    if (key === undefined) {
      throw this.#unfit("tls.key", "is missing, but tls.crt exists");
    }
    if (cert === undefined) {
      throw this.#unfit("tls.crt", "is missing, but tls.key exists");
    }
    const own = this.#certificate("tls.crt", cert);
    if (!own.checkPrivateKey(this.#key(key))) {
      throw this.#unfit("tls.key", "does not belong to the certificate in tls.crt");
    }
    const end = new Date(own.validTo);
    if (end.getTime() < time.wall()) {
      const day = end.toISOString().slice(0, 10);
      throw this.#unfit("tls.crt", `expired on ${day}; renew it with kvstore cert create --renew`);
    }
    return { ...authorities, cert, key };
  }

  #certificate(name: string, pem: Buffer): X509Certificate {
    try {
      return new X509Certificate(pem);
    } catch {
      throw this.#unfit(name, "contains no PEM certificate");
    }
  }

  #key(pem: Buffer): KeyObject {
    try {
      return createPrivateKey(pem);
    } catch {
      throw this.#unfit("tls.key", "contains no unencrypted PEM private key");
    }
  }

  #readToken(): string | undefined {
    const text = this.#read("token")?.toString("utf8") ?? "";
    const token = text.replace(COMMENT, "").trim();

    if (token === "" && text.includes("#")) {
      throw this.#unfit("token", "has only comments; a secret must not start with #");
    }
    if (!/^[!-~]*$/.test(token)) {
      throw this.#unfit("token", "must contain exactly one token");
    }
    return token === "" ? undefined : token;
  }

  /** Returns the content of a file without byte order marks; `undefined` if the directory has no such entry. */
  #read(name: string): Buffer | undefined {
    const bytes = this.#readBytes(name)?.toString("latin1");
    if (bytes === undefined) {
      return undefined;
    }

    if (bytes.startsWith("\xff\xfe") || bytes.startsWith("\xfe\xff")) {
      throw this.#unfit(name, "is encoded in UTF-16; save it as UTF-8");
    }
    return Buffer.from(bytes.replaceAll("\xef\xbb\xbf", ""), "latin1");
  }

  #readBytes(name: string): Buffer | undefined {
    const path = join(this.#directory, name);
    try {
      const size = statSync(path).size;
      if (size <= FILE_BYTES_MAX) {
        return readFileSync(path);
      }
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code !== "ENOENT") {
        throw this.#unfit(name, `cannot be read: ${code}`);
      }
      if (lstatSync(path, { throwIfNoEntry: false })?.isSymbolicLink()) {
        throw this.#unfit(name, "is a link whose target is missing");
      }
      return undefined;
    }
    throw this.#unfit(name, `has more than ${FILE_BYTES_MAX} bytes`);
  }

  #unfit(name: string, why: string): KvError {
    return invalid("INVALID_SECURITY", `${join(this.#directory, name)} ${why}`);
  }
}

function orLast<T>(read: () => T, last: T): T {
  try {
    return read();
  } catch {
    return last;
  }
}
