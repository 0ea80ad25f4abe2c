// The reads, writes and updates of one schema, with the checks that keep the stored document and the read in agreement.

import { canonicalText, copyOf, isEqual, partAt, type Path, pointerTo } from "./data.js";
import { difference, Differences, leaves, type Slot } from "./differences.js";
import type { Entry } from "./entry.js";
import { KvError } from "./errors.js";
import { Conversion } from "./json.js";
import { COMPLETE, type LastRead, lastRead, type Reader, rememberRead } from "./last-read.js";
import { merge, MergeConflict } from "./merge.js";
import { ExactNumber, parseNumbers } from "./numbers.js";
import { addDefaults, generatedDefault, ignoredMembers, ignoresProjection, tryData } from "./probes.js";
import { Mismatch, type Parsed, run, type StandardSchema, type Steps, Validator } from "./validator.js";

/** An entry with its validated value. */
export interface TypedEntry<T> extends Entry {
  readonly value: T;
}

/** Parsed data, with the differences between the data and the output. */
interface Examined<T = unknown> extends Parsed<T> {
  readonly differences: Differences;
}

/** The maximum number of added members that a codec tests for a dependence on the clock. */
const CLOCK_TESTS_MAX = 256;
/** Bounds the wait for the next millisecond, because an application's tests may have stopped the clock. */
const CLOCK_POLLS_MAX = 100_000;

const UPDATE_REMEDY = "use a patch, or replace the document deliberately with ifVersion, putText, or in transact a delete before the put";

/** Converts the values of one schema to and from JSON text. */
export class Codec<T> implements Reader {
  readonly #validator: Validator<T>;
  readonly #isStrict: boolean;
  /** The depths and names of the added members that are known not to be defaults from the clock. */
  readonly #timeless = new Set<string>();
  readonly #lossyRead: LastRead = Object.freeze({ reader: this });

  constructor(schema: StandardSchema<unknown, T>, isStrict: boolean) {
    this.#validator = new Validator(schema);
    this.#isStrict = isStrict;
  }

  /**
   * Adds the validated value to an entry, synchronously unless the schema is asynchronous. With `expectsUpdate`, the entry
   * spends memory to make an update faster.
   */
  decode(entry: Entry, expectsUpdate = false): TypedEntry<T> | Promise<TypedEntry<T>> {
    return run(this.#read(entry, expectsUpdate));
  }

  /** Returns the JSON text of a valid value, synchronously unless the schema is asynchronous. An update passes the entry that it replaces. */
  encode(key: string, value: unknown, previous?: Entry): string | Promise<string> {
    return run(this.#write(key, value, previous, false));
  }

  encodeUntyped(key: string, value: unknown, previous: Entry): string | Promise<string> {
    return run(this.#write(key, value, previous, true));
  }

  *#read(entry: Entry, expectsUpdate: boolean): Steps<TypedEntry<T>> {
    const { key, text } = entry;
    if (text === undefined) {
      throw readError(key, new Mismatch(entry.raw === undefined ? "it was read with keysOnly" : "it is raw bytes, not JSON"));
    }

    const data = parseNumbers(text);
    if ((text.startsWith('{"/') || text.startsWith('{""')) && (yield* ignoresProjection(this.#validator, data))) {
      throw readError(key, new Mismatch('it is a projection from `fields`, whose members have names such as "/name"'));
    }

    const parsed = yield* this.#validator.parse(data, this.#isStrict);
    if (parsed instanceof Mismatch) {
      throw readError(key, parsed);
    }

    const differences = new Differences(data, parsed.output);
    const ignored = this.#isStrict && differences.isLossy && (yield* this.#ignored({ ...parsed, differences }))[0];
    if (ignored) {
      throw readError(key, new Mismatch("the schema would drop this member", ignored.path));
    }

    const generated = (differences.additions.length > 0 || differences.reshapes) && (yield* this.#generatedDefault(parsed, differences));
    if (generated) {
      const remedy = "store the default by putting the untyped entry's json() through this view";
      throw readError(key, new Mismatch("the member is missing, and its default differs on each read", generated), remedy);
    }

    const base = expectsUpdate && differences.drops && differences.isSubset ? tryData(parsed.output) : undefined;
    if (base !== undefined) {
      rememberRead(entry, Object.freeze({ reader: this, stripped: { stored: data, base } }));
    } else {
      rememberRead(entry, differences.isLossy ? this.#lossyRead : COMPLETE);
    }
    (entry as Entry & { value: T }).value = parsed.output;
    return entry as TypedEntry<T>;
  }

  /**
   * Validates the value's JSON form as a read would, because a value such as a Date can pass a schema that its JSON fails.
   * An untyped write needs the schema only for the merge.
   */
  *#write(key: string, value: unknown, previous: Entry | undefined, isUntyped: boolean): Steps<string> {
    const conversion = new Conversion();
    const data = conversion.run(value, `key ${JSON.stringify(key)}: value`);
    const stripped = conversion.usedToJson ? undefined : lastRead(previous)?.stripped;
    const restored = stripped && (yield* this.#restore(stripped, data));
    if (restored) {
      return JSON.stringify(restored.data);
    }

    const next = yield* this.#examine(data);
    if (next instanceof Mismatch) {
      throw isUntyped ? updateError(key, next.path, `the value does not match the schema of the read: ${next.message}`) : writeError(key, next);
    }

    // The application may have validated an untyped entry itself, so such an entry counts as read through this schema.
    const reader = (lastRead(previous) ?? this.#lossyRead).reader as Codec<unknown> | undefined;
    const examined = reader && previous?.text !== undefined ? yield* reader.#examine(parseNumbers(previous.text)) : undefined;
    // A stored value that does not fit the schema cannot have been read through it, so the write replaces it.
    const stored = examined instanceof Mismatch || !examined?.differences.isLossy ? undefined : examined;

    if (!isUntyped) {
      const lost = (yield* this.#droppedMember(next, stored)) ?? (conversion.usedToJson ? yield* this.#lostObject(value, next) : undefined);
      if (lost) {
        throw writeError(key, lost);
      }
    }
    yield* this.#complete(key, next);
    return JSON.stringify(reader && stored ? yield* this.#merge(key, reader, stored, next) : data);
  }

  /**
   * The usual update, of a read that has only stripped members, needs just one validation: if the merged document reads back
   * as exactly the given data, no other check could fail. Otherwise this returns `undefined`.
   */
  *#restore({ stored, base }: NonNullable<LastRead["stripped"]>, data: unknown): Steps<Parsed | undefined> {
    const merged = merge(stored, base, data);
    const parsed = merged instanceof MergeConflict ? undefined : yield* this.#validator.parse(merged);
    if (parsed === undefined || parsed instanceof Mismatch) {
      return undefined;
    }

    const { drops, isSubset } = new Differences(data, parsed.output);
    return isSubset && !drops ? parsed : undefined;
  }

  *#examine(data: unknown): Steps<Examined<T> | Mismatch> {
    const parsed = yield* this.#validator.parse(data);
    return parsed instanceof Mismatch ? parsed : { ...parsed, differences: new Differences(data, parsed.output) };
  }

  /** Returns the members that the schema ignores, except those that are null. */
  *#ignored(examined: Examined): Steps<Slot[]> {
    const { drops, reshapes } = examined.differences;
    const ignored = drops || reshapes ? yield* ignoredMembers(this.#validator, examined) : [];
    return ignored.filter(({ parent, name }) => parent[name] !== null);
  }

  /** Finds a member that a read would not return. An update may repeat such members of the stored document. */
  *#droppedMember(next: Examined, stored: Examined | undefined): Steps<Mismatch | undefined> {
    const textOf = ({ parent, name }: Slot): string => canonicalText([name, parent[name]]);
    const ignored = yield* this.#ignored(next);
    const repeated = new Set(stored && ignored.length > 0 ? (yield* this.#ignored(stored)).map(textOf) : []);

    const dropped = ignored.find((slot) => !repeated.has(textOf(slot)));
    return dropped && new Mismatch("the schema would drop this member, so remove the member or add it to the schema", dropped.path);
  }

  /** Finds an object that the schema passes through, but that would read back as a primitive, such as a Date in `z.unknown()`. */
  *#lostObject(value: unknown, { data, output }: Parsed): Steps<Mismatch | undefined> {
    // A schema may reject the value itself but accept its JSON form, as a string schema does with a Date.
    const direct = yield* this.#validator.validate(value);
    for (const [part, path] of direct.issues ? [] : leaves(direct.value)) {
      const isObject = typeof part === "object" && part !== null && !(part instanceof ExactNumber);
      if (isObject && typeof partAt(output, path) === "string" && partAt(data, path) !== undefined) {
        return new Mismatch("the object would read back as a string, so convert it in the schema, as z.coerce.date() does", path);
      }
    }
    return undefined;
  }

  /** Adds the defaults to the data of a write, and rejects data that a read would reject for a generated default. */
  *#complete(key: string, next: Examined): Steps<void> {
    const { additions, reshapes } = next.differences;
    const isComplete = additions.length === 0 || (yield* addDefaults(this.#validator, next, additions));

    const generated = (!isComplete || reshapes) && (yield* this.#generatedDefault(next, next.differences));
    if (generated) {
      throw writeError(key, new Mismatch("its generated default cannot be stored, so set the member", generated));
    }
  }

  *#generatedDefault(parsed: Parsed, { additions }: Differences): Steps<Path | undefined> {
    // Two validations within a millisecond would miss a default from the clock. Each member costs this wait only once.
    const untested = additions.map(({ name, path }) => `${path.length}/${name}`).filter((label) => !this.#timeless.has(label));
    const testsClock = untested.length > 0 && this.#timeless.size < CLOCK_TESTS_MAX;
    if (testsClock) {
      awaitClockTick();
    }

    const generated = yield* generatedDefault(this.#validator, parsed);
    if (testsClock && !generated) {
      untested.slice(0, CLOCK_TESTS_MAX).forEach((label) => this.#timeless.add(label));
    }
    return generated;
  }

  /**
   * Standard Schema cannot encode an output, so the base of the merge has two candidates. Usually the application has
   * changed the output of its read. If the schema transforms members, the application has built a new input instead.
   */
  *#merge(key: string, reader: Codec<unknown>, stored: Examined, next: Examined): Steps<unknown> {
    const isOutput = !next.differences.drops && !next.differences.reshapes && !stored.differences.reshapes;
    const output = isOutput ? tryData(stored.output) : undefined;
    let merged = output === undefined ? undefined : yield* this.#mergeWith(stored, output, next);
    if (merged === undefined || merged instanceof Mismatch) {
      merged = yield* this.#mergeWith(stored, yield* reader.#knownInput(stored), next);
    }

    if (merged instanceof Mismatch) {
      throw updateError(key, merged.path, merged.message);
    }
    return merged.data;
  }

  *#mergeWith(stored: Parsed, base: unknown, next: Parsed): Steps<{ data: unknown } | Mismatch> {
    const data = merge(stored.data, base, next.data);
    if (data instanceof MergeConflict) {
      return new Mismatch("this array element has an unknown member or a rounded number, and was changed or replaced", data.path);
    }

    const merged = isEqual(data, next.data) ? next : yield* this.#validator.parse(data);
    const changed = merged instanceof Mismatch ? merged.path : difference(next.output, merged.output);
    return changed ? new Mismatch("with the stored members that the read did not return, the value would read back changed", changed) : { data };
  }

  /** Returns the stored data as the schema has received it, with its defaults and without the members that it ignores. */
  *#knownInput(stored: Examined): Steps<unknown> {
    const known = { ...stored, data: tryData(copyOf(stored.data, stored.form)) };
    const ignored = yield* ignoredMembers(this.#validator, known);
    yield* addDefaults(this.#validator, known, new Differences(known.data, known.output).additions);

    for (const { parent, name } of ignored) {
      delete parent[name];
    }
    return known.data;
  }
}

function awaitClockTick(): void {
  const start = Date.now();
  let polls = 0;
  while (Date.now() === start && polls < CLOCK_POLLS_MAX) {
    polls++;
  }
}

function describe(key: string, { message, path }: Mismatch): string {
  return `the value of key ${JSON.stringify(key)} does not match the schema${path.length > 0 ? ` at ${pointerTo(path)}` : ""}: ${message}`;
}

function readError(key: string, mismatch: Mismatch, remedy = "correct the stored value or the schema, or read the key without a schema"): KvError {
  const metadata = { key, pointer: pointerTo(mismatch.path) };
  return new KvError("other", "FAILED_PRECONDITION", "TYPE_MISMATCH", `${describe(key, mismatch)}; ${remedy}`, metadata, { cause: mismatch.cause });
}

function writeError(key: string, mismatch: Mismatch): KvError {
  const message = describe(key, mismatch) + (mismatch.cause === undefined ? "" : "; correct the value, which is validated in its JSON form");
  const metadata = { key, pointer: pointerTo(mismatch.path) };
  return new KvError("invalid-argument", "INVALID_ARGUMENT", "TYPE_MISMATCH", message, metadata, { cause: mismatch.cause });
}

function updateError(key: string, path: Path, problem: string): KvError {
  const pointer = pointerTo(path);
  const message = `cannot update key ${JSON.stringify(key)}${pointer && ` at ${pointer}`} without losing data: ${problem}; ${UPDATE_REMEDY}`;
  return new KvError("invalid-argument", "INVALID_ARGUMENT", "INVALID_VALUE", message, { key, pointer });
}
