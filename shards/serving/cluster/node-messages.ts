/**
 * The messages that nodes exchange about mailboxes. Nodes use the same records as the engines of one node,
 * and wrap each record in a relay frame. Control records are JSON. They may come from another version, and
 * shards trust their gateway, so every field is validated here.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { NodeDamage, NodeRights, NodeStatus, VoterRoll } from '../../../lib/mesh.js';
import { sealFrame } from '../../../lib/wire/checksum.js';
import { Encoding, FrameType, HEADER_SIZE, viewOf, writeHeader } from '../../../lib/wire/frame.js';
import type { Stickiness } from '../../../lib/wire/sticky.js';
import type { ConsumeSpec, CopyRequest, Lease } from '../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { ControlMessage } from '../../live/control/messages.js';
import type { Placement } from '../../live/control/placement.js';
import { homeRecord, KINDS, placement, settings } from '../../live/control/record-shapes.js';
import {
  address,
  type Check,
  count,
  finite,
  flag,
  list,
  object,
  oneOf,
  orNothing,
  orNull,
  pattern,
  type Shape,
  shape,
  text,
  whole,
} from '../../live/control/shape.js';
import type { ToldSetup } from './node-setup.js';
import { type Accepted, BALLOT_STEPS, type BallotMessage, type Vote } from './voting/ballots.js';
import type { StampsByDisk } from './voting/stamps.js';

/** A mailbox of an absent node, with its handle on that node. `away` is the time without a connection (ms). */
export interface AbsentNotice extends MailboxNotice {
  away: number;
}

/** Only for nodes whose status has `member`. `slot` and `ref` belong to the shard that wants the confirmation. */
export type VoterMessage =
  | ({ t: 'ballot' } & BallotMessage)
  /** With `notice`, the placement is the first of that home. The answer then has `rivals`. See voting/founding.ts. */
  | { t: 'confirm'; slot: number; ref: number; placement: Placement; notice?: MailboxNotice }
  | { t: 'confirmed'; slot: number; ref: number; rivals?: readonly string[] };

/** A handle belongs to the mailbox's node. A session or a tag belongs to the consumer's node. */
export type NodeMessage =
  /** See the control message. Nodes of 0.5.0 do not know it. */
  | { t: 'hurry'; mailboxes: readonly string[] }
  /**
   * The sender gained or lost mailboxes. `first` starts a complete list, and `last` ends it.
   *
   * `hosts` means that mailboxes may be created on the sender. `absent` lists mailboxes of nodes that the
   * receiver may not have heard from. `moved` lists the handles in `remove` that have another home. The first
   * release neither sends nor reads `status`. `setup` comes once on a connection, and again when it changes.
   * `stamp` is the sender's own, and `stamps` comes with `first`: see voting/stamps.ts.
   */
  | {
      t: 'mailboxes';
      add: MailboxNotice[];
      remove: number[];
      first: boolean;
      last: boolean;
      hosts: boolean;
      absent?: AbsentNotice[];
      moved?: number[];
      status?: NodeStatus;
      setup?: ToldSetup;
      stamp?: number;
      stamps?: StampsByDisk;
    }
  | { t: 'consume'; ref: number; session: number; tag: number; spec: ConsumeSpec }
  | { t: 'consuming'; ref: number; notice: MailboxNotice | null; code: string | null; message: string }
  /** A shard has died, and its consumers are gone. */
  | { t: 'shard-lost'; slot: number }
  /** The sender's time of day (Unix ms). */
  | { t: 'clock'; time: number }
  | VoterMessage
  | Extract<ControlMessage, { t: 'leave' | 'breaker' | 'recall' | 'pressure' | 'no-letters' }>;

const voteFields = {
  placement,
  promised: count,
  accepted: orNothing(shape<Accepted>({ ballot: count, proposal: placement })),
};
const vote = shape(voteFields);

const fields = {
  handle: count,
  name: text,
  kind: oneOf(...KINDS),
  pattern,
  epoch: count,
  node: text,
  disk: orNothing(text),
  copyOn: orNothing(text),
  placement: orNothing(placement),
  store: orNothing(text),
};
const notice = shape<MailboxNotice>(fields);

const absent = list(shape<AbsentNotice>({ ...fields, away: count }));

const valuesOf =
  (check: Check): Check =>
  (value) =>
    typeof value === 'object' && value !== null && Object.values(value).every(check);
const setup = shape<ToldSetup>({
  settings: valuesOf(text),
  secrets: valuesOf(text),
  contradictions: list(object({ setting: text, message: text })),
  certificate: orNothing(object({ start: whole, end: whole })),
});

const mailboxSample = object({ count, names: list(text) });
export const nodeNames = list(text);
export const voterRoll = shape<VoterRoll>({ foundedAt: count, version: count, names: nodeNames });

const SHAPES: { readonly [T in NodeMessage['t']]: Shape<Omit<Extract<NodeMessage, { t: T }>, 't'>> } = {
  mailboxes: {
    add: list(notice),
    remove: list(count),
    first: flag,
    last: flag,
    hosts: flag,
    absent: orNothing(absent),
    moved: orNothing(list(count)),
    setup: orNothing(setup),
    stamp: orNothing(count),
    stamps: orNothing(valuesOf(count)),
    status: orNothing(
      shape<NodeStatus>({
        version: text,
        replicas: count,
        adopts: orNothing(flag),
        retiring: flag,
        mailboxes: count,
        copies: count,
        uncopied: count,
        archiveUncopied: count,
        cold: count,
        journal: flag,
        rights: shape<NodeRights>({ tokens: flag, file: orNull(text), adminNeedsClaim: flag }),
        announce: orNothing(address),
        zone: orNothing(text),
        machine: orNothing(text),
        member: orNothing(text),
        roll: orNothing(voterRoll),
        lost: orNothing(nodeNames),
        unreachable: orNothing(nodeNames),
        retired: orNothing(nodeNames),
        oldNodes: orNothing(nodeNames),
        trouble: orNothing(text),
        sick: orNothing(text),
        obstacles: orNothing(list(object({ code: text, mailboxes: orNothing(mailboxSample) }))),
        unheard: orNothing(nodeNames),
        givesUp: orNothing(flag),
        slowFlush: orNothing(count),
        room: orNothing(count),
        archiveLosses: orNothing(list(object({ mailbox: text, tasks: count, at: finite }))),
        damage: orNothing(
          shape<NodeDamage>({
            at: count,
            bytes: count,
            behind: count,
            lost: mailboxSample,
          }),
        ),
      }),
    ),
  },
  consume: {
    ref: count,
    session: count,
    tag: count,
    spec: shape<ConsumeSpec>({
      kind: oneOf(...KINDS),
      name: text,
      // For a copy, this is the name of the mailbox.
      pattern: text,
      consumer: text,
      prefetch: count,
      isBack: orNothing(flag),
      confirms: orNothing(flag),
      readsStandIns: orNothing(flag),
      readsCompact: orNothing(flag),
      begins: orNothing(flag),
      beginsDurable: orNothing(flag),
      sticky: orNothing(shape<Stickiness>({ host: text, wait: count })),
      ...settings,
      of: orNothing(
        shape<CopyRequest>({
          record: homeRecord,
          keeps: orNull(list(count)),
          avoid: orNull(text),
          prefer: orNothing(text),
          asksForStandby: orNothing(flag),
          seal: orNothing(text),
          isRestarted: orNothing(flag),
          takesOver: orNothing(flag),
          whole: orNothing(count),
          isFresh: orNothing(flag),
          leases: orNothing(list(shape<Lease>({ offset: count, consumer: text }))),
        }),
      ),
    }),
  },
  consuming: { ref: count, notice: orNull(notice), code: orNull(text), message: text },
  'shard-lost': { slot: count },
  clock: { time: whole },
  leave: {
    session: count,
    handle: count,
    broke: flag,
    awaited: orNothing(flag),
    silent: orNothing(flag),
    mixed: orNothing(flag),
  },
  breaker: {
    session: count,
    change: object({
      mailbox: count,
      name: text,
      state: oneOf('closed', 'open', 'half-open'),
      reason: text,
      coolDown: count,
    }),
  },
  recall: { session: count, recall: object({ mailbox: count, offset: count, count }) },
  'no-letters': {},
  ballot: { step: oneOf(...BALLOT_STEPS), ...voteFields },
  confirm: { slot: count, ref: count, placement, notice: orNothing(notice) },
  confirmed: { slot: count, ref: count, rivals: orNothing(list(text)) },
  hurry: { mailboxes: list(text) },
  pressure: { notice: object({ handle: count, active: flag, holds: flag }) },
};

export function isVote(value: unknown): value is Vote {
  return vote(value);
}

export function areAbsentNotices(value: unknown): value is AbsentNotice[] {
  return absent(value);
}

/** Throws BAD_CONTROL unless the bytes hold a valid message. */
export function readNodeMessage(bytes: Uint8Array, start: number, end: number): NodeMessage {
  let message: NodeMessage;
  try {
    message = JSON.parse(
      Buffer.from(bytes.buffer, bytes.byteOffset + start, end - start).toString(),
    ) as NodeMessage;
  } catch (cause) {
    throw new FlowbusError('BAD_CONTROL', undefined, { cause });
  }
  const expected = Object.hasOwn(SHAPES, String(message?.t)) ? SHAPES[message.t] : null;
  if (expected === null || !shape(expected as Shape<unknown>)(message)) throw new FlowbusError('BAD_CONTROL');
  return message;
}

/** The size of the largest record, including the frames of a delivery. */
const RECORD_ROOM = 128 * 1024;

/**
 * Writes relay frames, one after the other, into the same buffer. The payload of a frame is one record. The
 * header holds the record's kind as its sequence, and the lane of the messages inside.
 *
 * Only the header has a checksum. The connection is authenticated, and messages carry their own checksums.
 */
export class RelayWriter {
  /** Write a record here, after `HEADER_SIZE` bytes, and then call `seal`. */
  readonly bytes: Uint8Array;
  readonly #view: DataView;

  constructor() {
    this.bytes = new Uint8Array(HEADER_SIZE + RECORD_ROOM);
    this.#view = viewOf(this.bytes);
  }

  /** Writes the header for the record `bytes[HEADER_SIZE, end)`. */
  seal(kind: number, lane: number, end: number): void {
    const size = end - HEADER_SIZE;
    writeHeader(this.#view, 0, FrameType.relay, 0, lane, Encoding.bytes, end, size, 0, kind, 0, 0, 0);
    sealFrame(this.bytes, 0, HEADER_SIZE, 0);
  }
}
