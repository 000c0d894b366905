/** Something that is wrong with the bus, with its remedy. Browsers load this file. */
import type { ClusterNode } from '../mesh.js';
import { OBSTACLE_CODES } from './obstacles.js';

/** The codes are stable. They are the values of `event`, and of the label `code` in the metrics. */
export const FINDING_CODES = [
  'node-down',
  'node-sick',
  'trouble',
  'broken-link',
  'no-majority',
  'mailboxes-away',
  'mailboxes-wait',
  ...OBSTACLE_CODES,
  'archive-uncopied',
  'disk-slow',
  'data-lost',
  'clock-wrong',
  'certificate-ends',
  'replicas-differ',
  'settings-differ',
  'settings-contradict',
  'rights-differ',
  'announce-unusable',
  'zone-missing',
  'zone-critical',
  'too-few-nodes',
] as const;

export interface Finding {
  readonly event: (typeof FINDING_CODES)[number];
  readonly nodes: readonly string[];
  readonly setting?: string;
  /** The first names of the mailboxes that it is about. */
  readonly mailboxes?: readonly string[];
  /** The bus refuses some work for this reason, or is about to. */
  readonly refuses?: true;
  readonly message: string;
}

/** The answer of `GET /v1/findings`. */
export interface FindingsPage {
  readonly findings: readonly Finding[];
  /** The facts behind the findings. Empty for an admin of only some topics. */
  readonly nodes: readonly ClusterNode[];
}

/** The reports of all nodes. The node that was asked comes first. */
export type Rows = readonly ClusterNode[];

export const REFUSES = { refuses: true } as const;
