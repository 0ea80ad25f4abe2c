// Replaces a connection when the client's certificates change. Node only.

import type { ClientHttp2Stream } from "node:http2";

import type { Connection } from "./connection.js";
import type { Certificates } from "./security.js";

interface Generation {
  readonly connection: Connection;
  /** The certificates just before the connection's first request. */
  certificates?: Certificates;
  /** The number of streams that are open or being opened. */
  streams: number;
}

/** Sends new requests with the current certificates. An old connection closes after its last stream. */
export class RenewingConnection {
  readonly #generations = new Set<Generation>();
  #current: Generation;

  constructor(
    private readonly open: () => Connection,
    private readonly certificates: () => Certificates,
  ) {
    this.#current = this.#add();
  }

  get authority(): string {
    return this.#current.connection.authority;
  }

  async request(...given: Parameters<Connection["request"]>): Promise<ClientHttp2Stream> {
    const generation = this.#renew();
    generation.streams++;
    const release = (): void => {
      generation.streams--;
      this.#closeIfUnused(generation);
    };

    try {
      return (await generation.connection.request(...given)).once("close", release);
    } catch (error) {
      release();
      throw error;
    }
  }

  abort(): void {
    for (const { connection } of this.#generations) {
      connection.abort();
    }
  }

  #renew(): Generation {
    const certificates = this.certificates();
    const previous = this.#current;
    if (previous.certificates !== undefined && previous.certificates !== certificates) {
      this.#current = this.#add();
      this.#closeIfUnused(previous);
    }
    this.#current.certificates = certificates;
    return this.#current;
  }

  #add(): Generation {
    const generation = { connection: this.open(), streams: 0 };
    this.#generations.add(generation);
    return generation;
  }

  #closeIfUnused(generation: Generation): void {
    if (generation !== this.#current && generation.streams === 0) {
      this.#generations.delete(generation);
      generation.connection.abort();
    }
  }
}
