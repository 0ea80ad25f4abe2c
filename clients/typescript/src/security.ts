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
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";

import { invalid, type KvError } from "./errors.js";

/** An internal client option that disables `KVSTORE_SECURITY_DIR`, so that a test server's clients send no real credential. */
export const IGNORE_ENVIRONMENT = Symbol("ignoreEnvironment");

const FILE_BYTES_MAX = 1 << 20;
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
  #readAt = performance.now();
  #certificates: Certificates;
  #certificatesReadAt = performance.now();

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
    if (performance.now() - this.#readAt >= this.tokenKeptMs) {
      this.#readAt = performance.now();
      this.#token = orLast(() => this.#readToken() ?? this.#token, this.#token);
    }
    return this.#token;
  }

  /** Returns the same object until the files change. Reads them unless the last read is more recent than `keptMs`. */
  certificates(keptMs = 0): Certificates {
    if (performance.now() - this.#certificatesReadAt >= keptMs) {
      this.#certificatesReadAt = performance.now();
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
    if (end === undefined || end.getTime() >= Date.now()) {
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
    return Date.parse(new X509Certificate(cert).validFrom) <= Date.now() || this.expiry() !== undefined;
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
    if (end.getTime() < Date.now()) {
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
    const token = this.#read("token")?.toString("latin1").trim() ?? "";
    if (!/^[!-~]*$/.test(token)) {
      throw this.#unfit("token", "must contain exactly one token");
    }
    return token === "" ? undefined : token;
  }

  /** Returns the content of a file; `undefined` if it is absent. */
  #read(name: string): Buffer | undefined {
    try {
      const path = join(this.#directory, name);
      const size = statSync(path).size;
      if (size <= FILE_BYTES_MAX) {
        return readFileSync(path);
      }
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === "ENOENT") {
        return undefined;
      }
      throw this.#unfit(name, `cannot be read: ${code}`);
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
