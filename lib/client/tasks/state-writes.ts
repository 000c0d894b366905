/** Packs the writes of an asker into few calls, and tells the broker which writes nobody will repeat. */
import { type ErrorCode, FlowbusError } from '../../errors.js';
import { Encoding } from '../../wire/frame.js';
import { briefBytes } from '../../wire/slab.js';
import { MAX_RECEIPTS, MAX_WRITES, type StateAnswer, type StateCall } from '../../wire/state.js';
import { ASK_PATIENCE } from './asker.js';
import type { ServiceLine } from './on-behalf.js';
import { startOf } from './starting.js';

const PATIENT = { patience: ASK_PATIENCE };
/** A receipt waits this long (ms) for a call that takes it along, and each call takes this many. */
const FORGET_PAUSE = 50;
const RECEIPTS_ALONG = 8;
/** The keys and values of a packed call fit into the smallest frame. */
const PACKED_BYTES = 8 * 1024;
const WRITE_OVERHEAD = 64;

interface Waiting {
  readonly call: StateCall;
  resolve(answer: StateAnswer): void;
  reject(error: unknown): void;
}

const byLine = new WeakMap<ServiceLine, StateWrites>();

export class StateWrites {
  readonly #line: ServiceLine;
  /** By mailbox. */
  readonly #receipts = new Map<string, string[]>();
  /** By state: the writes that wait for those in flight. So the writes of a key keep their order, even when calls are repeated. */
  readonly #waiting = new Map<string, Waiting[]>();

  private constructor(line: ServiceLine) {
    this.#line = line;
  }

  static of(line: ServiceLine): StateWrites {
    return byLine.getOrInsertComputed(line, () => new StateWrites(line));
  }

  /** Tells the broker soon that this write will not be repeated. If that call fails, the receipt expires by itself. */
  forget({ to, receipt }: StateAnswer): void {
    if (to === undefined) return;
    if (this.#receipts.size === 0) setTimeout(() => this.#forgetAll(), FORGET_PAUSE);
    this.#receipts.getOrInsertComputed(to, () => []).push(receipt!);
  }

  /** Sends one call of an asker. */
  async send(call: StateCall): Promise<StateAnswer> {
    const start = startOf(call.to!);
    if (start !== undefined) await start;
    const receipts = this.#receipts.get(call.to!)?.splice(-RECEIPTS_ALONG);
    const answer = await this.#line.service(Object.assign(call, { receipts }), PATIENT);
    this.forget(answer);
    return answer;
  }

  /** For a write without a condition. `state` names its state and its place. */
  write(state: string, call: StateCall): Promise<StateAnswer> {
    return new Promise((resolve, reject) => {
      if (this.#waiting.get(state)?.push({ call, resolve, reject })) return;
      const waiting = this.#waiting.set(state, [{ call, resolve, reject }]).get(state)!;
      void this.#drain(state, waiting);
    });
  }

  async #drain(state: string, waiting: Waiting[]): Promise<void> {
    // The writes of this cycle go together.
    await undefined;
    while (waiting.length > 0) await Promise.all(takeCalls(waiting).map((writes) => this.#sendAll(writes)));
    this.#waiting.delete(state);
  }

  async #sendAll(writes: readonly Waiting[]): Promise<void> {
    try {
      const answer = await this.send(writes.length === 1 ? writes[0].call : packed(writes));
      for (const { at, code, message } of answer.refusals ?? [])
        writes[at].reject(new FlowbusError(code as ErrorCode, message));
      for (const { resolve } of writes) resolve(answer);
    } catch (error) {
      for (const { reject } of writes) reject(error);
    }
  }

  #forgetAll(): void {
    for (const [to, receipts] of this.#receipts)
      while (receipts.length > 0) {
        const call = {
          call: 'state',
          action: 'forget',
          to,
          receipts: receipts.splice(-MAX_RECEIPTS),
        } as const;
        this.#line.service(call, PATIENT).catch(() => undefined);
      }
    this.#receipts.clear();
  }
}

/** Takes the writes up to the first that repeats a key, divided into calls. */
function takeCalls(waiting: Waiting[]): Waiting[][] {
  const calls: Waiting[][] = [];
  const keys = new Set<string>();
  let room = 0;
  for (const write of waiting) {
    const { key = '', body } = write.call;
    if (keys.has(key)) break;
    keys.add(key);
    const size = WRITE_OVERHEAD + 3 * key.length + (body?.data.length ?? 0);
    if (size > room || calls.at(-1)!.length === MAX_WRITES) {
      calls.push([]);
      room = PACKED_BYTES;
    }
    calls.at(-1)!.push(write);
    room -= size;
  }
  waiting.splice(0, keys.size);
  return calls;
}

function packed(waiting: readonly Waiting[]): StateCall {
  const { to, tenant, task, name, token } = waiting[0].call;
  const data = briefBytes(waiting.reduce((sum, { call }) => sum + (call.body?.data.length ?? 0), 0));
  let at = 0;
  const writes = waiting.map(({ call: { key, ttl, body } }) => {
    if (body !== undefined) data.set(body.data, at);
    at += body?.data.length ?? 0;
    return { key: key!, ttl, encoding: body?.encoding, size: body?.data.length };
  });
  return {
    call: 'state',
    action: 'write',
    to,
    tenant,
    task,
    name,
    token,
    writes,
    body: { encoding: Encoding.bytes, data },
  };
}
