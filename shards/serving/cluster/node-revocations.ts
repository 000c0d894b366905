/**
 * Spreads revocations among the nodes. A node sends its whole table on each new connection, and each later change on all
 * connections. So a node that was away learns from whichever node it meets.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { parseRevocations, type Revocation, RevocationTable } from '../../../lib/security/revocations.js';
import { Encoding, FrameType } from '../../../lib/wire/frame.js';
import { readUtf8, utf8 } from '../../../lib/wire/text.js';
import { controlFrame } from '../../../lib/wire/writer.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { RemoteNode } from './remote-node.js';

/** This many revocations fit into the smallest `maxPayload`, even if each byte of their names needs an escape. */
const PER_FRAME = 64;

export class NodeRevocations {
  /** Hands revocations to the primary, see `RevocationStore.add`. */
  store: (revocations: readonly Revocation[]) => Promise<unknown> = async () => {};
  /** Resolves when the shards and the disk have every revocation that other nodes have sent so far. */
  applied: Promise<unknown> = Promise.resolve();
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #table = new RevocationTable();
  /** News from other nodes. It gathers here while the primary stores earlier news. */
  #heard = new RevocationTable();

  constructor(exchange: Exchange, connected: ReadonlyMap<string, RemoteNode>) {
    this.#exchange = exchange;
    this.#connected = connected;
  }

  /** The primary has sent revocations. */
  add(revocations: Iterable<Revocation>): void {
    this.#exchange.tick('revoking tokens');
    const frames = framesOf(this.#table.merge(revocations));
    for (const node of this.#connected.values()) for (const frame of frames) node.tell(frame);
  }

  /** Call this when the node has announced its abilities. */
  tellAll(node: RemoteNode): void {
    for (const frame of framesOf([...this.#table])) node.tell(frame);
  }

  /** Reads the payload of another node's frame. Throws BAD_CONTROL or BAD_UTF8. */
  told(bytes: Uint8Array, start: number, end: number): void {
    const revocations = parseRevocations(readUtf8(bytes, start, end));
    if (revocations === null) throw new FlowbusError('BAD_CONTROL');
    const isGathering = this.#heard.size > 0;
    this.#heard.merge(revocations.filter((revocation) => this.#table.lacks(revocation)));
    if (!isGathering && this.#heard.size > 0) this.applied = this.applied.then(() => this.#storeHeard());
  }

  #storeHeard(): Promise<unknown> {
    const heard = [...this.#heard];
    this.#heard = new RevocationTable();
    // The primary logs a failure.
    return this.store(heard).catch(() => {});
  }
}

function framesOf(revocations: readonly Revocation[]): Uint8Array[] {
  const frames: Uint8Array[] = [];
  for (let i = 0; i < revocations.length; i += PER_FRAME) {
    const payload = utf8(JSON.stringify(revocations.slice(i, i + PER_FRAME)));
    frames.push(controlFrame(FrameType.revocations, 0, Encoding.json, payload));
  }
  return frames;
}
