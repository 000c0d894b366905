/** A primary asks the cluster through one of its shards. These calls never leave the node. */
import type { Subject } from '../../../lib/telemetry/recovery.js';
import type { EventTarget, EventType } from '../../../lib/topics/events.js';
import type { Answer, Query } from './query.js';
import type { Members, Survey } from './recovery-views.js';

export type ClusterCall =
  | { call: 'members' }
  | { call: 'survey'; subjects: readonly Subject[]; findsStuck: boolean }
  | { call: 'publish'; type: EventType; target: EventTarget; fields: object }
  | { call: 'query'; node: string; query: Query };

export type ClusterReply = Answer | { op: 'members'; members: Members } | { op: 'survey'; survey: Survey };
