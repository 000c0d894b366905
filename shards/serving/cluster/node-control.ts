/** Handles the control frames that another node sends, with one case for each frame type. */

import { FlowbusError } from '../../../lib/errors.js';
import { isSubscribable } from '../../../lib/topics/events.js';
import { agentIdProblem, decodeTopic, patternProblem, publishProblem } from '../../../lib/topics/topic.js';
import { readAbilities } from '../../../lib/wire/abilities.js';
import { avroControl } from '../../../lib/wire/avro.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { checksumHolds } from '../../../lib/wire/checksum.js';
import { FrameType, HEADER_SIZE } from '../../../lib/wire/frame.js';
import { PastKind, readPast } from '../../../lib/wire/past.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { ClusterAgents } from './cluster-agents.js';
import type { NodeBarriers } from './node-barriers.js';
import type { NodeBreaks } from './node-breaks.js';
import type { NodeHistory } from './node-history.js';
import type { NodeMailboxes } from './node-mailboxes.js';
import type { NodeRevocations } from './node-revocations.js';
import type { NodeValues } from './node-values.js';
import type { RemoteNode } from './remote-node.js';

/** The limit on the patterns of one node. A shard reports fewer than this. */
const MAX_NODE_PATTERNS = 1_048_576;

interface GatewayParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly mailboxes: NodeMailboxes;
  readonly values: NodeValues;
  readonly breaks: NodeBreaks;
  readonly agents: ClusterAgents;
  readonly revocations: NodeRevocations;
}

export class NodeControl {
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #barriers: NodeBarriers;
  readonly #mailboxes: NodeMailboxes;
  readonly #values: NodeValues;
  readonly #breaks: NodeBreaks;
  readonly #history: NodeHistory;
  readonly #agents: ClusterAgents;
  readonly #revocations: NodeRevocations;

  constructor(
    { exchange, interest, mailboxes, values, breaks, agents, revocations }: GatewayParts,
    barriers: NodeBarriers,
    history: NodeHistory,
  ) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#barriers = barriers;
    this.#mailboxes = mailboxes;
    this.#values = values;
    this.#breaks = breaks;
    this.#history = history;
    this.#agents = agents;
    this.#revocations = revocations;
  }

  /** Handles the current frame of the reader. A malformed frame is counted and skipped. */
  handle(node: RemoteNode, frame: BatchReader): void {
    const { bytes, start, end } = frame;
    try {
      const sealed = frame.type === FrameType.relay ? HEADER_SIZE : end - start;
      if (!checksumHolds(bytes, start, sealed, 0)) throw new FlowbusError('CHECKSUM_MISMATCH');
      this.#dispatch(node, frame);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      this.#exchange.countError(error.code);
    }
  }

  #dispatch(node: RemoteNode, frame: BatchReader): void {
    const { bytes, payloadStart, end, sequence } = frame;
    switch (frame.type) {
      case FrameType.topic: {
        const text = decodeTopic(bytes, frame.topicStart, frame.extensionsStart);
        if (text === null || frame.topicId === 0 || publishProblem(text) !== null)
          throw new FlowbusError('BAD_TOPIC');
        node.ids.learnTopic(frame.topicId, text);
        break;
      }
      case FrameType.sender: {
        const text = decodeTopic(bytes, payloadStart, end);
        // The bus has number 0 on every node.
        if (frame.sender === 0 && text === this.#exchange.senders.bus.text) break;
        if (text === null || text === '' || frame.sender === 0) throw new FlowbusError('BAD_CONTROL');
        node.ids.learnSender(frame.sender, text);
        if (agentIdProblem(text) === null) this.#agents.onSender(node.name, text);
        break;
      }
      case FrameType.subscribe:
        this.#subscribe(node, avroControl.decode('subscribe', bytes, payloadStart, end).patterns);
        break;
      case FrameType.unsubscribe: {
        const { patterns } = avroControl.decode('unsubscribe', bytes, payloadStart, end);
        this.#interest.unsubscribe(node.session, patterns);
        break;
      }
      case FrameType.ping:
        node.synced = true;
        Promise.all([this.#applied(), node.historyAnswered, this.#revocations.applied]).then(() =>
          node.passed(sequence),
        );
        break;
      case FrameType.pong:
        node.hasAnswered = true;
        this.#breaks.answered(node.name);
        this.#barriers.passed(node, sequence);
        break;
      case FrameType.hold:
        if (frame.payloadSize !== 1) throw new FlowbusError('BAD_CONTROL');
        this.#hold(node, frame, bytes[payloadStart] !== 0);
        break;
      case FrameType.abilities:
        node.protocol = readAbilities(bytes, payloadStart, end).protocol;
        this.#revocations.tellAll(node);
        this.#agents.extras.connected(node);
        this.#values.resume(node);
        break;
      case FrameType.busy:
        this.#agents.extras.told(node, bytes, payloadStart, end);
        break;
      case FrameType.revocations:
        this.#revocations.told(bytes, payloadStart, end);
        break;
      case FrameType.place:
        if (!node.versions.note(frame.lane, bytes, payloadStart, end)) throw new FlowbusError('BAD_CONTROL');
        break;
      case FrameType.past: {
        const past = readPast(bytes, payloadStart, end);
        if (past?.kind === PastKind.replayed) this.#history.told(bytes, past);
        else this.#values.told(bytes, payloadStart, end);
        break;
      }
      case FrameType.replaying:
        this.#values.toldAll(node);
        break;
      case FrameType.replay: {
        const { pattern } = avroControl.decode('replay', bytes, payloadStart, end);
        if (patternProblem(pattern) !== null) throw new FlowbusError('BAD_PATTERN');
        node.historyAnswered = Promise.all([node.historyAnswered, this.#history.asked(node, pattern)]);
        break;
      }
      case FrameType.gap:
        this.#history.lost();
        this.#breaks.report();
        break;
      case FrameType.relay:
        this.#mailboxes.relayed(node, frame);
        break;
      case FrameType.error:
        node.session.ids.knownTopics.clear();
        node.session.ids.knownSenders.clear();
        break;
      default:
        throw new FlowbusError('BAD_TYPE');
    }
  }

  /** Resolves when the shards know the subscriptions and the agents that other nodes have sent so far. */
  #applied(): Promise<void> {
    if (this.#agents.isUpToDate) return this.#interest.settled();
    return this.#agents.told().then(() => this.#interest.settled());
  }

  #subscribe(node: RemoteNode, patterns: readonly string[]): void {
    const { session } = node;
    const valid = patterns.filter((pattern) => patternProblem(pattern) === null && isSubscribable(pattern));
    if (valid.length < patterns.length) this.#exchange.countError('BAD_PATTERN');
    if (session.patterns.size + valid.length > MAX_NODE_PATTERNS) throw new FlowbusError('LIMIT_REACHED');
    this.#interest.subscribe(session, valid);
  }

  /** A remote subscriber is behind on a topic. Without a topic, the hold covers all topics of the sender. */
  #hold(node: RemoteNode, frame: BatchReader, held: boolean): void {
    const topic = decodeTopic(frame.bytes, frame.topicStart, frame.extensionsStart);
    const from = frame.sender === 0 ? undefined : this.#exchange.senders.find(frame.sender);
    // A node may hold only senders that were announced to it.
    if (topic === null || from === undefined || from.engine === this.#exchange.settings.slot)
      throw new FlowbusError('BAD_CONTROL');
    if (held === node.holding.has(from, topic)) return;
    if (held) node.holding.add(from, topic);
    else node.holding.remove(from, topic);
  }
}
