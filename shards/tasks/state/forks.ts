/**
 * Gives a fork states of its own. Those that its source's tree has written are copied with the fork, as they were at the
 * cut. Any other is copied at its first use. The copies leave after their fork.
 */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import { holderOf } from '../../../lib/security/names.js';
import { isStopped } from '../../../lib/wire/stops.js';
import { type Body, type ForkStates, ownerOf, type TaskRecord } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Cut } from '../forks/cut.js';
import { type Forward, recordOf } from '../forward.js';
import { NO_BODY } from '../life/messages.js';
import { forkOfPrefix, prefixIn, prefixOf } from './fork-names.js';
import { isOfTree, isTangled, rewound, type Undoes, undoingAt } from './rewinding.js';
import { type MapName, StateMap } from './state-map.js';
import type { StateStore } from './store.js';
import type { Write } from './write.js';

/** The time (ms) between two searches for the states of forks that are gone. A fork is made in less. */
const SWEEP_PAUSE = 10 * 60_000;

/** The `name` is that of the fork's list of copies. */
type Target = MapName & { readonly owner: string };

export class StatesOfForks {
  readonly #store: StateStore;
  readonly #forward: Forward;
  readonly #now: () => number;
  /** By the full name of the state. The limit on open calls bounds them. */
  readonly #underWay = new WeakMap<Home, Map<string, Promise<void>>>();
  #sweepAt = 0;

  constructor(store: StateStore, forward: Forward, now: () => number) {
    this.#store = store;
    this.#forward = forward;
    this.#now = now;
  }

  /** Resolves when the copies are safe. Rejects with PAYLOAD_GONE, BAD_OPTION or STATE_FULL. */
  async copyAtCut(home: Home, cut: Cut): Promise<ForkStates> {
    const { source, fork } = cut;
    if (source.parent !== null || source.forkOf?.states === 'none') return 'none';
    // The later turns must see what this one remembers.
    if (source.conversation !== null) return 'shared';
    const maps = this.#mapsOfTree(home, source);
    const undoes = undoingAt(cut);
    const hasStates = maps.length > 0 || cut.hasWritten;
    if (hasStates && fork.forkOf!.before < (source.forkOf?.before ?? 0))
      throw new FlowbusError(
        'BAD_OPTION',
        `The states of the fork ${source.id} begin at its event ${source.forkOf!.before}. For an earlier event, fork its original.`,
      );
    if (hasStates && cut.at < this.#store.horizonOf(home, this.#now()))
      throw noLongerKept('The past of its states');
    const slots = maps.flatMap((map) => [...map.slots.values()]);
    const tangled = slots.find((slot) => isTangled(slot, undoes));
    if (tangled !== undefined)
      throw new FlowbusError(
        'BAD_OPTION',
        `At this event, the entry ${tangled.key} of the state ${shortName(tangled.map)} mixes updates that the fork would repeat with others that it keeps. Fork from before that parallel work, or from behind it.`,
      );
    // The fork of a stopped task replaces that task, whose asker and later tasks know only the shared states.
    const replacesSource = isStopped(source) && source.forkOf?.states !== 'own';
    if (replacesSource && !slots.some(({ writes }) => writes.values().some(repeatedAt(cut, undoes))))
      return 'shared';
    const target = { ...placeOf(fork), owner: ownerOf(fork), name: prefixOf(fork) };
    try {
      await allToTheirEnd(maps.map((map) => this.#copy(home, map, target, shortName(map), undoes)));
    } catch (error) {
      for (const map of [...(this.#store.mapsOf(home, target)?.values() ?? [])])
        if (prefixIn(map.name.name) === target.name) this.#store.discard(map);
      throw error;
    }
    return 'own';
  }

  /** Undefined if the fork of this query has its copy of the state already. */
  copyAtFirstUse(
    home: Home,
    { holder, tenant, owner, fork, request }: Query<'state'>,
  ): Promise<void> | undefined {
    const { name } = request;
    const target = { holder, tenant, owner, name: prefixOf(fork) };
    if (name === undefined || this.#store.slotOf(home, target, name)?.current) return undefined;
    const underWay = this.#underWay.getOrInsertComputed(home, () => new Map());
    // The source may still be running.
    const undoes: Undoes = (write) => isOfTree(write, fork!.source, fork!.createdAt);
    return underWay.getOrInsertComputed(target.name + name, (id) =>
      this.#copy(home, this.#store.mapsOf(home, target)?.get(name), target, name, undoes).finally(() =>
        underWay.delete(id),
      ),
    );
  }

  check(now: number): void {
    if (now < this.#sweepAt) return;
    this.#sweepAt = Number.POSITIVE_INFINITY;
    void this.#sweep(now).finally(() => (this.#sweepAt = now + SWEEP_PAUSE));
  }

  #mapsOfTree(home: Home, source: TaskRecord): StateMap<Write>[] {
    const prefix = source.forkOf?.states === 'own' ? prefixOf(source) : '';
    const isWritten = ({ slots }: StateMap<Write>): boolean =>
      slots
        .values()
        .some(({ writes }) => writes.values().some((one) => isOfTree(one, source.address, source.createdAt)));
    const all = this.#store.mapsOf(home, { ...placeOf(source), name: '' });
    if (prefix === '')
      return [...(all?.values() ?? [])].filter((map) => !prefixIn(map.name.name) && isWritten(map));
    // A copy without entries has no map, but must hide the shared state all the same.
    const names = [...(all?.get(prefix)?.slots.keys() ?? [])].map((name) => prefix + name);
    return names.map((name) => all!.get(name) ?? new StateMap({ ...placeOf(source), name }));
  }

  /** The entry in the list of copies comes last, so a copy that is cut short begins again. */
  async #copy(
    home: Home,
    map: StateMap<Write> | undefined,
    target: Target,
    name: string,
    undoes: Undoes,
  ): Promise<void> {
    const now = this.#now();
    const values = [...(map?.slots.values() ?? [])].flatMap((slot) => {
      const write = rewound(slot, undoes);
      if (write === undefined) throw noLongerKept(`The earlier value of ${slot.key} in the state ${name}`);
      return write?.hasValue(now)
        ? { key: slot.key, expiresAt: write.state.expiresAt, body: write.body }
        : [];
    });
    const set = async (entry: { name: string; key: string; expiresAt?: number | undefined }, body: Body) => {
      const state = { ...target, ...entry, token: randomUUID(), version: 0 };
      const write = this.#store.write(home, state, body, null, this.#now());
      write.isForgotten = true;
      await write.written;
    };
    await allToTheirEnd(
      values.map(({ body, ...entry }) => set({ ...entry, name: target.name + name }, body)),
    );
    if (!home.role.takesWrites) throw notServedHere(home.notice.name);
    await set({ name: target.name, key: name }, NO_BODY);
  }

  async #sweep(now: number): Promise<void> {
    const copies = this.#store.allMaps().filter((map) => prefixIn(map.name.name) !== '');
    for (const [prefix, maps] of Map.groupBy(copies, (map) => prefixIn(map.name.name))) {
      const { address, createdAt } = forkOfPrefix(prefix);
      if (createdAt > now - SWEEP_PAUSE) continue;
      const fork = await recordOf(this.#forward, address).catch(ignoreRefusal);
      if (fork !== undefined && fork?.createdAt !== createdAt)
        for (const map of maps) this.#store.discard(map);
    }
  }
}

function placeOf(task: TaskRecord): Omit<MapName, 'name'> {
  return { holder: holderOf(ownerOf(task)), tenant: task.tenant };
}

function shortName({ name: { name } }: StateMap<Write>): string {
  return name.slice(prefixIn(name).length);
}

function repeatedAt({ source }: Cut, undoes: Undoes): Undoes {
  return (write) => isOfTree(write, source.address, source.createdAt) && undoes(write);
}

/** Unlike `Promise.all`, it rejects only when no write is under way any more. */
async function allToTheirEnd(writes: readonly Promise<void>[]): Promise<void> {
  await Promise.allSettled(writes);
  await Promise.all(writes);
}

function noLongerKept(what: string): FlowbusError {
  return new FlowbusError(
    'PAYLOAD_GONE',
    `${what} is no longer kept, so the fork cannot have its states as they were. Fork from a later event.`,
  );
}
