// Finds out which members a schema knows, and which of them have defaults.
//
// Standard Schema can only validate, and its output alone is ambiguous: a missing member may have been stripped or renamed,
// and an extra member may be a default or computed. These functions therefore validate again, with traced or altered input.

import { copyOf, isMembers, member, type Members, partAt, type Path, setMember } from "./data.js";
import { difference, type Slot } from "./differences.js";
import { Conversion } from "./json.js";
import { Mismatch, type Parsed, type Steps, type Validator } from "./validator.js";

/** The maximum number of member names that get a validation each, which keeps the time linear. */
const PROBED_NAMES_MAX = 32;

/** Replaces a member to test whether the schema's result depends on it. */
const POISON = Symbol("a member that the schema may ignore");

/** How a schema has used the objects of its input. */
class Trace {
  /** The names that the schema has looked up in each object, including absent ones. */
  readonly lookups = new Map<object, Set<string>>();
  /** The objects whose members the schema has listed, for example with a spread. */
  readonly listed = new Set<object>();
  /** The objects that are part of the output. */
  readonly returned = new Set<object>();
  /** False if the schema rejects proxies, as `structuredClone` does. */
  isUsable = true;
  readonly #originals = new Map<unknown, object>();

  static *of(validator: Validator, { data, form }: Parsed): Steps<Trace> {
    const trace = new Trace();
    const result = yield* validator.validate(trace.#proxy(data, copyOf(data, form)));
    if (result.issues) {
      trace.isUsable = false;
    } else {
      trace.#findReturned(result.value, new Set());
    }
    return trace;
  }

  /** True if the schema may have looked up the member. */
  saw({ parent, name }: Slot): boolean {
    return !this.isUsable || this.lookups.get(parent)?.has(name) === true;
  }

  #proxy(data: unknown, copy: unknown): unknown {
    if (Array.isArray(data)) {
      return data.map((element, index) => this.#proxy(element, member(copy, index)));
    }
    if (!isMembers(data)) {
      return copy;
    }

    const record = (name: string | symbol): string | symbol => {
      if (typeof name === "string") {
        this.lookups.set(data, (this.lookups.get(data) ?? new Set<string>()).add(name));
      }
      return name;
    };
    const members = Object.fromEntries(Object.keys(data).map((name) => [name, this.#proxy(data[name], member(copy, name))]));
    const proxy = new Proxy(members, {
      get: (target, name) => Reflect.get(target, record(name)),
      has: (target, name) => Reflect.has(target, record(name)),
      ownKeys: (target) => {
        this.listed.add(data);
        return Reflect.ownKeys(target);
      },
    });
    this.#originals.set(proxy, data);
    return proxy;
  }

  #findReturned(output: unknown, visited: Set<unknown>): void {
    const original = this.#originals.get(output);
    if (original !== undefined) {
      this.returned.add(original);
    } else if (typeof output === "object" && output !== null && !visited.has(output)) {
      visited.add(output);
      for (const part of output instanceof Map || output instanceof Set ? output.values() : Object.values(output)) {
        this.#findReturned(part, visited);
      }
    }
  }
}

/** True if the data is a projection, but the schema looks only for ordinary members, and would return its defaults. */
export function* ignoresProjection(validator: Validator, data: unknown): Steps<boolean> {
  const isPointer = (name: string): boolean => name === "" || name.startsWith("/");
  if (!isMembers(data) || !Object.keys(data).every(isPointer)) {
    return false;
  }

  const { lookups } = yield* Trace.of(validator, { data, output: undefined, form: Number });
  const names = [...(lookups.get(data) ?? [])].filter((name) => !(name in {}) && name !== "then");
  return names.length > 0 && !names.some(isPointer);
}

/** Returns the members that have no effect on the schema's output. */
export function* ignoredMembers(validator: Validator, parsed: Parsed): Steps<Slot[]> {
  const trace = yield* Trace.of(validator, parsed);
  const unseen: Slot[] = [];
  const suspects: Slot[] = [];

  const visit = (data: unknown, output: unknown, path: Path): void => {
    if (Array.isArray(data)) {
      const isAligned = Array.isArray(output) && output.length === data.length;
      data.forEach((element, index) => visit(element, isAligned ? output[index] : undefined, [...path, index]));
    } else if (isMembers(data) && !trace.returned.has(data) && (isMembers(output) || trace.lookups.has(data))) {
      for (const name of Object.keys(data)) {
        const slot = { parent: data, name, path: [...path, name] };
        const isMissing = member(output, name) === undefined;
        if (isMissing && !trace.saw(slot)) {
          unseen.push(slot);
          continue;
        }

        if (isMissing && isMembers(output)) {
          suspects.push(slot);
        }
        visit(data[name], member(output, name), slot.path);
      }
    }
  };
  visit(parsed.data, parsed.output, []);

  // A schema may look up a member and still ignore it: in a union's other option, or when it copies the whole object.
  const isCopied = ({ parent }: Slot): boolean => !trace.isUsable || trace.listed.has(parent);
  const copied = [...Map.groupBy(suspects.filter(isCopied), ({ name }) => name).values()];
  const groups = [suspects.filter((slot) => !isCopied(slot)), ...(copied.length <= PROBED_NAMES_MAX ? copied : [copied.flat()])];

  const ignored = [unseen];
  for (const group of groups) {
    if (group.length > 0 && (yield* haveNoEffect(validator, parsed, group))) {
      ignored.push(group);
    }
  }
  return ignored.flat();
}

function* haveNoEffect(validator: Validator, { data, output, form }: Parsed, slots: readonly Slot[]): Steps<boolean> {
  const input = copyOf(data, form);
  for (const { name, path } of slots) {
    const parent = partAt(input, path.slice(0, -1));
    if (isMembers(parent)) {
      setMember(parent, name, POISON);
    }
  }

  const result = yield* validator.validate(input);
  return !result.issues && !difference(output, result.value);
}

/**
 * Adds the schema's defaults to the data, and returns true if every addition was one. It omits a default that would not read
 * back, such as the number that follows a transform from a string.
 */
export function* addDefaults(validator: Validator, parsed: Parsed, additions: readonly Slot[]): Steps<boolean> {
  const trace = yield* Trace.of(validator, parsed);
  const defaults = additions.filter((slot) => trace.saw(slot));
  if (defaults.length === 0) {
    return false;
  }
  if (yield* tryDefaults(validator, parsed, defaults)) {
    return defaults.length === additions.length;
  }

  const groups = [...Map.groupBy(defaults, ({ name }) => name).values()];
  for (const group of groups.slice(0, PROBED_NAMES_MAX)) {
    yield* tryDefaults(validator, parsed, group);
  }
  return false;
}

/** Copies members from the output to the data, and removes them again unless they read back. */
function* tryDefaults(validator: Validator, { data, output }: Parsed, slots: readonly Slot[]): Steps<boolean> {
  if (slots.every(({ parent, name, path }) => trySet(parent, name, partAt(output, path)))) {
    const result = yield* validator.parse(data);
    if (!(result instanceof Mismatch) && slots.every(({ path }) => !difference(partAt(output, path), partAt(result.output, path)))) {
      return true;
    }
  }

  for (const { parent, name } of slots) {
    delete parent[name];
  }
  return false;
}

function trySet(parent: Members, name: string, value: unknown): boolean {
  const data = tryData(value);
  if (data !== undefined) {
    setMember(parent, name, data);
  }
  return data !== undefined;
}

/** Returns a schema's output as JSON data, or `undefined` if JSON cannot express it. */
export function tryData(output: unknown): unknown {
  try {
    return new Conversion().run(output, "output");
  } catch {
    return undefined;
  }
}

/**
 * Returns the path of a default that differs on each validation, such as a random id. A transform may return varying
 * results, such as an age, because no stored member could determine them.
 */
export function* generatedDefault(validator: Validator, parsed: Parsed): Steps<Path | undefined> {
  const { data, output, form } = parsed;
  const again = yield* validator.validate(copyOf(data, form));
  const varying = again.issues ? undefined : difference(output, again.value);
  if (varying === undefined) {
    return undefined;
  }

  const depth = varying.findIndex((_, index) => partAt(data, varying.slice(0, index + 1)) === undefined);
  const parentPath = varying.slice(0, depth);
  const parent = partAt(data, parentPath);
  if (depth < 0 || !isMembers(parent)) {
    return undefined;
  }

  const name = String(varying[depth]);
  const path = [...parentPath, name];
  const trace = yield* Trace.of(validator, parsed);
  if (trace.saw({ parent, name, path })) {
    return path;
  }

  // A transform may have renamed the default, so test whether an absent member determines the varying one.
  const value = partAt(output, path);
  for (const absent of [...(trace.lookups.get(parent) ?? [])].filter((each) => !(each in parent))) {
    const input = copyOf(data, form);
    const result = trySet(partAt(input, parentPath) as Members, absent, value) && (yield* validator.validate(input));
    if (result && !result.issues && !difference(value, partAt(result.value, path))) {
      return [...parentPath, absent];
    }
  }
  return undefined;
}
