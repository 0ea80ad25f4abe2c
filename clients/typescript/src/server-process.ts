// Runs `kvstore test-server`, which prints one line when it is ready, and stops when its standard input closes.

import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import type { Socket } from "node:net";

import { time } from "./time.js";

const START_TIMEOUT_MS = 60_000;
const STOP_TIMEOUT_MS = 30_000;
const OUTPUT_CHARACTERS_MAX = 16_384;

const CLEAN_EXIT = "exited with status 0";
const BINARY_REMEDY = "set KVSTORE or the option binary to the path of kvstore, or add its directory to PATH";

interface Addresses {
  readonly grpc: string;
  readonly http: string;
  readonly log: string;
}

export class ServerProcess {
  readonly #child: ChildProcessWithoutNullStreams;
  /** Resolves with a description of how the process ended. */
  readonly #exit: Promise<string>;
  #stderr = "";

  constructor(binary: string, settings: readonly string[]) {
    const child = spawn(binary, ["test-server", ...settings]);
    this.#child = child;
    this.#exit = new Promise((resolve) => {
      child.on("error", (error) => resolve(`cannot be run (${error.message}); ${BINARY_REMEDY}`));
      child.on("close", (status, signal) => resolve(signal ? `was killed by ${signal}` : `exited with status ${status}`));
    });

    // Writing fails if the process has ended, which its exit status reports.
    child.stdin.on("error", () => undefined);
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      this.#stderr = (this.#stderr + text).slice(-OUTPUT_CHARACTERS_MAX);
    });
  }

  async ready(): Promise<Addresses> {
    const outcome = await within(START_TIMEOUT_MS, Promise.race([this.#readAddresses(), this.#exit]));
    if (typeof outcome !== "object") {
      await this.#terminate();
      const problem = outcome ?? `was not ready within ${START_TIMEOUT_MS} ms; start fewer servers at once`;
      throw this.#error(this.#stderr.includes("subcommand") ? `${problem}; ${BINARY_REMEDY}` : problem);
    }

    this.#child.unref();
    for (const pipe of this.#child.stdio) {
      (pipe as Partial<Socket>).unref?.();
    }
    return outcome;
  }

  async stop(): Promise<void> {
    const outcome = await this.#terminate();
    if (outcome !== CLEAN_EXIT) {
      throw this.#error(outcome);
    }
  }

  /** Resolves with the addresses in the first line, or with a description of unexpected output. */
  #readAddresses(): Promise<Addresses | string> {
    return new Promise((resolve) => {
      let output = "";
      this.#child.stdout.setEncoding("utf8").on("data", (text: string) => {
        output = (output + text).slice(0, OUTPUT_CHARACTERS_MAX);
        if (output.includes("\n")) {
          resolve(parseAddresses(output) ?? `printed ${JSON.stringify(output)} instead of its addresses; ${BINARY_REMEDY}`);
        }
      });
    });
  }

  async #terminate(): Promise<string> {
    this.#child.stdin.end("\n");
    const outcome = await within(STOP_TIMEOUT_MS, this.#exit);
    if (outcome !== undefined) {
      return outcome;
    }

    this.#child.kill("SIGKILL");
    for (const pipe of this.#child.stdio) {
      pipe?.destroy();
    }
    return `did not stop within ${STOP_TIMEOUT_MS} ms and was killed, so its temporary directory may remain`;
  }

  #error(problem: string): Error {
    return new Error(`\`${this.#child.spawnfile} test-server\` ${problem}\n${this.#stderr}`.trimEnd());
  }
}

function parseAddresses(line: string): Addresses | undefined {
  try {
    const { grpc, http, log } = JSON.parse(line) as Addresses;
    return [grpc, http, log].every((field) => typeof field === "string") ? { grpc, http, log } : undefined;
  } catch {
    return undefined;
  }
}

/** Resolves with `undefined` after the timeout. Its timer keeps Node running during the wait. */
function within<T>(timeoutMs: number, promise: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const timer = time.setTimeout(() => resolve(undefined), timeoutMs);
    promise.finally(() => time.clearTimeout(timer)).then(resolve, reject);
  });
}
