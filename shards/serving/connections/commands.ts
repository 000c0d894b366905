/** The commands that the binary protocol, the JSON protocol and the HTTP API share, with their checks. */

import { FlowbusError } from '../../../lib/errors.js';
import { listenRefusal } from '../../../lib/security/event-rights.js';
import { type Identity, withoutToken } from '../../../lib/security/identity.js';
import type { Rights } from '../../../lib/security/rights.js';
import { isEvent, isSubscribable } from '../../../lib/topics/events.js';
import {
  agentAddress,
  agentIdProblem,
  capabilityAddress,
  capabilityProblem,
  DEFAULT_AGENT_TYPE,
  patternProblem,
} from '../../../lib/topics/topic.js';
import type { Consume, Hello, WhenSlow } from '../../../lib/wire/control.js';
import type { Filter, Found, ListedAgent, Search } from '../../../lib/wire/directory-frames.js';
import { type JsonAgentRecord, jsonRecord } from '../../../lib/wire/json.js';
import { AGENT_HOST } from '../../../lib/wire/sticky.js';
import type { Opened } from '../../live/agents/sessions.js';
import { type ConsumeSpec, nameOf } from '../../live/control/consume-spec.js';
import type { AgentRecord } from '../../live/directory.js';
import { type Directory, publicRecord } from '../../live/directory.js';
import { Session } from '../../live/routing/session.js';
import { NO_SETTINGS } from '../../stored/mailboxes/home-record.js';
import { ageOf } from './agent-ages.js';
import type { ConnectionContext } from './context.js';
import { shardOfSession } from './sockets.js';
import { admitSticky } from './sticky-workers.js';

/** Checks an untrusted pattern. Throws BAD_PATTERN or FORBIDDEN_TOPIC. */
function checkPattern(pattern: string): void {
  const problem = patternProblem(pattern);
  if (problem !== null) throw new FlowbusError('BAD_PATTERN', `Pattern ${quoted(pattern)}: ${problem}`);
  if (!isSubscribable(pattern))
    throw new FlowbusError(
      'FORBIDDEN_TOPIC',
      `Pattern ${quoted(pattern)}: patterns that begin with "_" are reserved.`,
    );
}

/** Throws BAD_PATTERN or FORBIDDEN_TOPIC unless a client with these rights may subscribe to all patterns. */
export function checkSubscribing(patterns: readonly string[], rights: Rights | undefined): void {
  for (const pattern of patterns) {
    checkPattern(pattern);
    const refusal = rights === undefined ? null : listenRefusal(rights, pattern);
    if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
  }
}

/** The most bytes that a presence message or a page of agents adds to the texts of one record. */
const RECORD_MARGIN = 1024;

/** Why the directory cannot take these texts, or null if it can. */
export function recordProblem(
  {
    agentId,
    agentType,
    capabilities,
    metadata,
    offers = '',
  }: Pick<AgentRecord, 'agentId' | 'agentType' | 'capabilities' | 'metadata' | 'offers'>,
  maxPayload: number,
): string | null {
  try {
    JSON.parse(metadata);
  } catch {
    return `metadata ${quoted(metadata)}: is not JSON text`;
  }
  // Other agents get the record as JSON in one frame, and escaping can turn one byte into six.
  const size = Buffer.byteLength(JSON.stringify({ agentId, agentType, capabilities, metadata }) + offers);
  const most = maxPayload - RECORD_MARGIN;
  const texts = offers === '' ? 'capabilities and metadata' : 'capabilities, metadata and offers';
  return size > most ? `${texts} have ${size} bytes as JSON; ${most} are allowed.` : null;
}

/** Throws BAD_HELLO, BAD_PATTERN or FORBIDDEN_TOPIC. */
function checkHello(hello: Hello, maxPayload: number): void {
  const problem = agentIdProblem(hello.agentId);
  if (problem !== null) throw new FlowbusError('BAD_HELLO', `agentId ${quoted(hello.agentId)}: ${problem}`);
  const wrongType = agentIdProblem(hello.agentType);
  if (wrongType !== null)
    throw new FlowbusError('BAD_HELLO', `agentType ${quoted(hello.agentType)}: ${wrongType}`);
  const wrongRecord = recordProblem(hello, maxPayload);
  if (wrongRecord !== null) throw new FlowbusError('BAD_HELLO', wrongRecord);
  for (const pattern of hello.subscriptions) checkPattern(pattern);
}

/**
 * Fits a hello to the agent's rights. A returning agent must not lose its connection for a subscription whose
 * right has ended meanwhile, so those patterns are only left out. Throws FORBIDDEN or FORBIDDEN_TOPIC.
 */
function permitted(hello: Hello, rights: Rights): { allowed: Hello; withdrawn: string[] } {
  const agentType =
    hello.agentType === DEFAULT_AGENT_TYPE ? (rights.type ?? hello.agentType) : hello.agentType;
  const refusal = rights.recordRefusal({ agentType, capabilities: hello.capabilities });
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
  const subscriptions: string[] = [];
  const withdrawn: string[] = [];
  for (const pattern of hello.subscriptions) {
    const why = listenRefusal(rights, pattern);
    if (why !== null && hello.resume === null) throw new FlowbusError('FORBIDDEN_TOPIC', why);
    (why === null ? subscriptions : withdrawn).push(pattern);
  }
  return { allowed: { ...hello, agentType, subscriptions }, withdrawn };
}

interface Admitted {
  readonly opened: Opened;
  readonly rights: Rights;
  /** The patterns of the hello that the agent may no longer subscribe to. */
  readonly withdrawn: readonly string[];
}

function openSession(context: ConnectionContext, hello: Hello, identity: Identity, cameAt: number): Admitted {
  // The session may have been handed over while the token was checked. A new session would replace it.
  if (shardOfSession(context, hello) >= 0)
    throw new FlowbusError('OVERLOADED', 'The session has moved to another shard: try again.');
  const rights = context.guard.rightsOf(identity);
  const { allowed, withdrawn } = permitted(hello, rights);
  context.limiter.admit(rights, allowed.subscriptions, 'websocket');
  if (hello.resume !== null) context.tokens.resuming(rights);
  const opened = context.sessions.open(allowed, cameAt, rights.sources.length > 0);
  context.guard.grant(opened.session, rights);
  if (withdrawn.length > 0) context.interest.unsubscribe(opened.session, withdrawn);
  return { opened, rights, withdrawn };
}

/** The shard of this node that may still have input from an earlier connection of the agent, or null. */
function earlierShardOf({ sessions, exchange, slot }: ConnectionContext, agentId: string): number | null {
  const found = sessions.locate(agentId);
  if (found instanceof Session) return found.sink === null ? null : slot;
  return found?.answers && found !== exchange.gateway ? found.slot : null;
}

async function awaitEarlierInput(context: ConnectionContext, agentId: string): Promise<void> {
  const { queries, interest, slot } = context;
  // A barrier detects a stalled shard much sooner than the query would.
  if (earlierShardOf(context, agentId) !== slot) await interest.settled();
  const shard = earlierShardOf(context, agentId);
  if (shard !== null) await queries.one(queries.node, { op: 'input', agentId, shard });
}

/** Throws AGENT_ID_TAKEN if the hello must not replace a connection, and a session other than `own` has one. */
function checkNotTaken({ sessions }: ConnectionContext, { agentId, replace }: Hello, own?: string): void {
  const record = replace === false ? sessions.directory.get(agentId) : null;
  if (record === null || record.session === own) return;
  // A suspect agent has lost its connection or is silent. Only its own shard can tell which.
  const found = sessions.locate(agentId);
  if (record.state === 'online' || (found instanceof Session && found.sink !== null))
    throw new FlowbusError('AGENT_ID_TAKEN', `Agent ${agentId} is connected already.`);
}

/**
 * Admits an agent: checks and authorises its hello, opens its session, and waits until all live shards and nodes know
 * it. If it rejects, nothing of the agent is left behind. `gone` says whether the connection was lost
 * meanwhile. `welcome` gets null if the connection or the session has ended by then, or a later hello has won.
 */
export async function admit(
  context: ConnectionContext,
  hello: Hello,
  gone: () => boolean,
  welcome: (opened: Opened | null) => void,
): Promise<void> {
  checkHello(hello, context.maxPayload);
  const { authorise, guard, sessions, exchange } = context;
  const identity =
    authorise === null ? withoutToken(hello.agentId) : await authorise(hello.token, hello.agentId);
  if (guard.awaitedFile !== null) await guard.awaitedFile;
  exchange.tick();
  const cameAt = exchange.clock;
  const epoch = sessions.epochFor(hello.agentId, cameAt);
  // A resume whose session has moved is refused, so it need not wait.
  const hasEarlier = shardOfSession(context, hello) < 0 && earlierShardOf(context, hello.agentId) !== null;
  if (hasEarlier) await awaitEarlierInput(context, hello.agentId);
  const open = (): Admitted | null => {
    checkNotTaken(context, hello, hello.resume?.session);
    const isOvertaken = (sessions.directory.get(hello.agentId)?.epoch ?? 0) > epoch;
    return gone() || isOvertaken ? null : openSession(context, hello, identity, cameAt);
  };
  // Many waits for tokens or earlier input may end together, so spread their sessions over several cycles.
  const admitted = authorise === null && !hasEarlier ? open() : await context.scheduler.run(open);
  if (admitted === null) return welcome(null);
  const { opened, rights, withdrawn } = admitted;
  const { session } = opened;
  // An agent that returns may be fleeing from a dead node, and its jobs must not wait for that node.
  await (hello.resume === null ? context.barrier.recordsKnown() : context.interest.settled());
  // Thousands of hellos may have waited for the same shard, so spread their welcomes over several cycles.
  await context.scheduler.run(() => {
    if (gone()) sessions.lost(session, opened.resumed);
    // Two shards may each have admitted the agent. By now the loser has heard of the winner.
    else if (session.ended) checkNotTaken(context, hello, session.id);
    welcome(gone() || session.ended ? null : opened);
    context.tokens.watch(session);
    for (const pattern of withdrawn) session.sink?.withdraw?.(pattern, null, listenRefusal(rights, pattern)!);
    if (opened.resumed || session.access?.rights !== rights) guard.review(session);
  });
}

/**
 * Subscribes, waits until every live shard knows, then sends the matching last values. Throws LIMIT_REACHED.
 * Patterns that the session already has bring no values. With a `valuesReference` all do, and the values carry it.
 */
export function subscribe(
  context: ConnectionContext,
  session: Session,
  patterns: readonly string[],
  whenSlow: WhenSlow = 'hold',
  valuesReference = 0,
): Promise<void> {
  const { sessions, interest, retained, exchange, scheduler } = context;
  const { sink } = session;
  const fresh = patterns.filter((pattern) => valuesReference !== 0 || !session.patterns.has(pattern));
  sessions.subscribe(session, patterns, whenSlow);
  const giveValues = (): Promise<void> | undefined => {
    if (session.sink !== sink || session.ended) return;
    const given = retained.give(exchange, session, fresh, valuesReference);
    // A JSON client may take the next frame for its answer, so it must not wait for the values. The SDK
    // expects them before `subscribe()` resolves.
    return session.ids.announces ? given : undefined;
  };
  // One answer of a slow shard may release thousands of subscriptions, so they take turns.
  return session.stayUntil(interest.settled().then(() => scheduler.run(giveValues)));
}

/** Shortens and quotes untrusted text for an error message. */
export function quoted(text: string): string {
  return JSON.stringify(text.length > 80 ? `${text.slice(0, 80)}…` : text);
}

/** Checks a request to consume, and names its mailbox. Throws BAD_CONTROL, BAD_PATTERN or FORBIDDEN_TOPIC. */
export function specOf(agent: AgentRecord, request: Consume): ConsumeSpec {
  const { mailbox: kind, group, pattern, capability, sticky, ...options } = request;
  const consumer = agent.agentId;
  const limits = {
    ...options,
    ...(sticky && { sticky: { ...sticky, host: sticky.host ?? AGENT_HOST + consumer } }),
  };
  if (kind === 'agent') {
    if (group !== null || pattern !== null || capability !== null)
      throw new FlowbusError('BAD_CONTROL', "An agent's own mailbox has no group, pattern or capability.");
    return { kind, name: consumer, pattern: agentAddress(consumer), consumer, ...limits };
  }
  if (kind === 'capability') {
    if (capability === null || group !== null || pattern !== null)
      throw new FlowbusError('BAD_CONTROL', 'The mailbox of a capability has neither a group nor a pattern.');
    const problem = capabilityProblem(capability);
    if (problem !== null)
      throw new FlowbusError('BAD_CONTROL', `capability ${JSON.stringify(capability)}: ${problem}`);
    return { kind, name: capability, pattern: capabilityAddress(capability), consumer, ...limits };
  }
  if (group === null || pattern === null || capability !== null)
    throw new FlowbusError('BAD_CONTROL', 'A group has a name and a pattern, and no capability.');
  const problem = agentIdProblem(group);
  if (problem !== null) throw new FlowbusError('BAD_CONTROL', `group ${JSON.stringify(group)}: ${problem}`);
  checkPattern(pattern);
  if (isEvent(pattern))
    throw new FlowbusError(
      'FORBIDDEN_TOPIC',
      'No mailbox stores the events of the bus. Subscribe without a group.',
    );
  return { kind, name: group, pattern, consumer, ...limits };
}

/** Makes the session a consumer, see `Consuming.consume`. Throws like `specOf`, or FORBIDDEN for a group. */
export function consume(context: ConnectionContext, session: Session, request: Consume): Promise<number> {
  const spec = specOf(session.agent, request);
  const isAdmitted = (): boolean =>
    session.jobs.consumes?.values().some((one) => one.name === nameOf(spec) && one.spec.sticky) === true;
  if (spec.sticky !== undefined && !isAdmitted()) admitSticky(context, session, spec);
  const rights = session.access?.rights;
  if (rights !== undefined && spec.kind === 'group') {
    const refusal = rights.groupRefusal(spec.name);
    if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
    checkSubscribing([spec.pattern], rights);
  }
  if (isDropped(session, spec)) {
    const isConsumer = [...(session.jobs.consumes?.values() ?? [])].some(({ name }) => name === nameOf(spec));
    // After a reconnect, the agent needs the mailbox again to ack the jobs that it is still running.
    const isFinishing = spec.prefetch === 0 && !rights?.capabilityRefusal(spec.name);
    if (!isConsumer && !isFinishing)
      throw new FlowbusError(
        'FORBIDDEN_TOPIC',
        `Agent ${session.agent.agentId} did not list the capability ${spec.name} in its hello or its last update.`,
      );
    spec.prefetch = 0;
  }
  const attached = context.limiter.consuming(session, nameOf(spec), () =>
    context.consuming.consume(session, spec),
  );
  if (spec.kind !== 'capability') return attached;
  // An update may drop the capability before the mailbox has answered.
  return attached.then(async (tag) => {
    if (isDropped(session, spec)) await stopDroppedWork(context, session);
    return tag;
  });
}

function isDropped({ agent }: Session, { kind, name }: ConsumeSpec): boolean {
  return kind === 'capability' && !agent.capabilities.includes(name);
}

/**
 * Stops new jobs from the mailboxes of capabilities that the agent has dropped. It stays their consumer, so that
 * it can ack the jobs that it has.
 */
export function stopDroppedWork({ consuming }: ConnectionContext, session: Session): Promise<unknown> {
  const dropped = [...(session.jobs.consumes ?? [])].filter(([, { spec }]) => isDropped(session, spec));
  return Promise.all(
    dropped.map(([tag, { spec }]) =>
      consuming.consume(session, { ...spec, ...NO_SETTINGS, prefetch: 0 }).catch((error: unknown) => {
        if (!(error instanceof FlowbusError)) throw error;
        // The mailbox's next home would get the old prefetch.
        if (session.jobs.consumes?.has(tag)) consuming.leave(session, tag);
      }),
    ),
  );
}

interface JsonPage {
  records: JsonAgentRecord[];
  cursor: string | null;
}

/** The most records in one page. */
const MAX_PAGE = 500;
/** Bytes reserved for the frame's header and the cursor, and bytes that a record takes beyond its texts. */
const FRAME_MARGIN = 512;
const RECORD_OVERHEAD = 192;

/** One page of the directory: at most `limit` records in at most `maxBytes` of JSON or Avro. */
export function agentPage(directory: Directory, query: Search, maxBytes: number, limit = MAX_PAGE): Found {
  const page = directory.query(query, query.cursor, Math.min(limit, MAX_PAGE));
  const records: ListedAgent[] = [];
  let bytes = FRAME_MARGIN;
  for (const found of page.records) {
    const record = mutable(publicRecord(found));
    const offers = query.withOffers && found.state !== 'offline' ? (found.offers ?? '') : '';
    bytes += RECORD_OVERHEAD + Buffer.byteLength(JSON.stringify(record)) + Buffer.byteLength(offers);
    if (bytes > maxBytes && records.length > 0) return { records, cursor: records.at(-1)!.agentId };
    // The agent's own node may have a larger `maxPayload`. Then its offers may not fit into any page.
    if (offers !== '' && bytes <= maxBytes) record.offers = JSON.parse(offers);
    records.push(record);
  }
  return { records, cursor: page.cursor };
}

/** The answer to a `search` frame. `RECORD_OVERHEAD` leaves room for the list `forbidden`. */
export function searchPage(context: ConnectionContext, session: Session, search: Search): Found {
  const { sessions, maxPayload } = context;
  const { directory, presence } = sessions;
  if (search.watch && search.capability !== null) presence.watch.add(session, search.capability);
  const page: Found = agentPage(directory, search, maxPayload);
  const age = search.withAge && search.id !== null ? ageOf(context, search.id) : null;
  if (age !== null) page.age = Math.ceil(age);
  const switchedAt = search.withAge && search.id !== null ? directory.switchedAt(search.id) : null;
  // The clock counts whole milliseconds, and the answer must not be too high.
  if (switchedAt !== null) page.switched = Math.max(0, Date.now() - switchedAt - 1);
  const rights = session.access?.rights;
  if (!search.checkSend || rights === undefined) return page;
  const forbidden = page.records.filter(({ agentId, capabilities }) =>
    rights.sources.some((source) => !source.allowsSending(agentId, capabilities)),
  );
  return { ...page, forbidden: forbidden.map(({ agentId }) => agentId) };
}

/** Like `agentPage`, with offers, and with the metadata parsed for JSON clients. */
export function jsonPage(directory: Directory, query: Filter, maxBytes: number, limit = MAX_PAGE): JsonPage {
  const { records, cursor } = agentPage(directory, { ...query, withOffers: true }, maxBytes, limit);
  return { records: records.map(jsonRecord), cursor };
}

function mutable(record: ReturnType<typeof publicRecord>): ListedAgent {
  return { ...record, capabilities: [...record.capabilities] };
}

/**
 * Resolves when every reachable node knows the session's subscriptions, and the mailboxes that it shares. The shards
 * of this node have then routed its messages too. A subscriber that unsubscribes afterwards still gets them.
 */
export function everywhere(
  { barrier, consuming, interest }: Pick<ConnectionContext, 'barrier' | 'consuming' | 'interest'>,
  session: Session,
): Promise<void> {
  const known = barrier.everywhere(consuming.farHomesOf(session));
  const routed = interest.settled('bulk');
  return session.stayUntil(known.then(() => routed));
}
