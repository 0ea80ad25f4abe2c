// A protobuf writer and reader for `codec.ts`. They allocate nothing per field, and the writer can take back a message.

const VARINT = 0;
const FIXED64 = 1;
const DELIMITED = 2;
const FIXED32 = 5;

/** Up to this length, a loop copies ASCII text faster than a call of `TextEncoder`. */
const SHORT_TEXT_LENGTH = 64;
/** Enough for a tag and any varint. */
const FIELD_HEAD_BYTES_MAX = 11;

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder("utf-8", { ignoreBOM: true });

/** Writes fields with numbers up to 15. Each method omits a value of `undefined`. */
export class Writer {
  /** The number of bytes written. Lowering it discards the rest. */
  length = 0;
  #bytes = new Uint8Array(1 << 10);

  /** Returns the written bytes, which the next write may change. */
  view(): Uint8Array {
    return this.#bytes.subarray(0, this.length);
  }

  uint32(field: number, value: number | undefined): void {
    if (value !== undefined) {
      this.#tag(field, VARINT, 0);
      this.length = this.#varint(this.length, value);
    }
  }

  uint64(field: number, value: bigint | undefined): void {
    if (value !== undefined) {
      this.#tag(field, VARINT, 0);
      let rest = value;
      for (; rest > 0x7fn; rest >>= 7n) {
        this.#bytes[this.length++] = Number(rest & 0x7fn) | 0x80;
      }
      this.#bytes[this.length++] = Number(rest);
    }
  }

  bytes(field: number, value: Uint8Array): void {
    const start = this.begin(field, value.length);
    this.#bytes.set(value, start);
    this.length += value.length;
    this.end(start);
  }

  string(field: number, value: string | undefined): void {
    if (value === undefined) {
      return;
    }

    const start = this.begin(field, 3 * value.length);
    const bytes = this.#bytes;
    let copied = 0;
    if (value.length <= SHORT_TEXT_LENGTH) {
      for (let code = 0; copied < value.length && (code = value.charCodeAt(copied)) < 0x80; copied++) {
        bytes[start + copied] = code;
      }
    }
    this.length += copied === value.length ? copied : ENCODER.encodeInto(value, bytes.subarray(start)).written;
    this.end(start);
  }

  /** Starts a length-delimited field, and returns the position of its content for `end`. */
  begin(field: number, contentBytes = 0): number {
    this.#tag(field, DELIMITED, contentBytes);
    return ++this.length;
  }

  /** Writes the field's length. `begin` has left one byte for it, so a longer length moves the content. */
  end(start: number): void {
    const size = this.length - start;
    if (size > 0x7f) {
      const extraBytes = Math.floor((31 - Math.clz32(size)) / 7);
      this.#reserve(extraBytes);
      this.#bytes.copyWithin(start + extraBytes, start, this.length);
      this.length += extraBytes;
    }
    this.#varint(start - 1, size);
  }

  #tag(field: number, wireType: number, contentBytes: number): void {
    this.#reserve(FIELD_HEAD_BYTES_MAX + contentBytes);
    this.#bytes[this.length++] = (field << 3) | wireType;
  }

  /** Returns the position after the varint. */
  #varint(start: number, value: number): number {
    let position = start;
    let rest = value;
    for (; rest > 0x7f; rest >>>= 7) {
      this.#bytes[position++] = (rest & 0x7f) | 0x80;
    }
    this.#bytes[position] = rest;
    return position + 1;
  }

  #reserve(bytes: number): void {
    if (this.length + bytes > this.#bytes.length) {
      const grown = new Uint8Array(2 * (this.length + bytes));
      grown.set(this.view());
      this.#bytes = grown;
    }
  }
}

/** Reads fields. It throws a `RangeError` if the data is malformed. */
export class Reader {
  position = 0;
  readonly #bytes: Uint8Array;
  #wireType = VARINT;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  /** Returns the number of the next field, or 0 at `end`, where the current message ends. */
  field(end: number): number {
    if (this.position === end) {
      return 0;
    }

    const tag = this.uint32();
    if (this.position > end || tag < 8) {
      throw malformed();
    }
    this.#wireType = tag & 7;
    return tag >>> 3;
  }

  /** Enters a length-delimited field, and returns the position of its end. */
  enter(): number {
    const size = this.uint32();
    if (this.position + size > this.#bytes.length) {
      throw malformed();
    }
    return this.position + size;
  }

  uint32(): number {
    return this.#varint() >>> 0;
  }

  uint64(): bigint {
    const start = this.position;
    const rounded = this.#varint();
    if (rounded <= Number.MAX_SAFE_INTEGER) {
      return BigInt(rounded);
    }

    let value = 0n;
    for (let position = this.position - 1; position >= start; position--) {
      value = (value << 7n) | BigInt((this.#bytes[position] as number) & 0x7f);
    }
    return value;
  }

  string(): string {
    return DECODER.decode(this.#view(this.enter()));
  }

  /** Returns a copy of the bytes up to `end`, because the data may be a part of one of Node's shared buffers. */
  bytes(end = this.enter()): Uint8Array {
    return this.#view(end).slice();
  }

  skip(): void {
    switch (this.#wireType) {
      case VARINT:
        this.#varint();
        break;
      case FIXED64:
        this.position += 8;
        break;
      case FIXED32:
        this.position += 4;
        break;
      case DELIMITED:
        this.position = this.enter();
        break;
      default:
        throw malformed();
    }
  }

  #view(end: number): Uint8Array {
    const start = this.position;
    this.position = end;
    return new Uint8Array(this.#bytes.buffer, this.#bytes.byteOffset + start, end - start);
  }

  /** The result is exact up to 2^53. */
  #varint(): number {
    let value = 0;
    for (let scale = 1; ; scale *= 0x80) {
      const byte = this.#bytes[this.position++];
      if (byte === undefined) {
        throw malformed();
      }
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) {
        return value;
      }
    }
  }
}

function malformed(): RangeError {
  return new RangeError("protocol error: a response is not valid protobuf");
}
