/**
 * The rule for a safe stop: one node may stop when all nodes can store, take agents, see each other, agree on the time,
 * and have copies and standbys of their mailboxes. An upgrade applies it to nodes of the last release too.
 */
import { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { sleep } from '../../lib/repeating.js';
import { wrongClocks } from '../../lib/telemetry/findings-of-setup.js';
import { sickNodes } from '../../lib/telemetry/findings-of-work.js';
import { counted } from '../../lib/telemetry/format.js';
import type { HttpClient } from '../cli/http-client.js';

/** The time between two looks at the cluster, and the time that a node gets for an answer (ms). */
const POLL_INTERVAL = 500;
const ANSWER_TIME = 5000;

/** A node as its operator reaches it. */
export interface Endpoint {
  /** How messages call it. */
  readonly name: string;
  readonly client: HttpClient;
}

/** What keeps a node from stopping for now. */
export class Lack extends Error {
  /** The status of the node's answer, if it has refused the question. */
  readonly status: number | undefined;

  constructor(message: string, status?: number) {
    super(message);
    this.status = status;
  }
}

/** Resolves with the body of an answer with the status 200. Throws Lack. */
export async function ask(
  { name, client }: Endpoint,
  method: string,
  path: string,
  timeout = ANSWER_TIME,
): Promise<string> {
  const { status, body } = await client.raw(method, path, timeout).catch((error) => {
    if (!(error instanceof FlowbusError)) throw error;
    throw new Lack(
      /certificate/i.test(error.message)
        ? `the certificate of ${name} is refused: use a host that it lists, and name a private authority in --ca-file, or in the ca.pem of "flowbus deploy"`
        : `${name} does not answer`,
    );
  });
  if (status !== 200) throw new Lack(`${name} answers ${status} ${body.trim()}`, status);
  return body;
}

/** The nodes that this one knows, with itself first. Throws Lack. */
export async function viewOf(node: Endpoint): Promise<ClusterNode[]> {
  const body = await ask(node, 'GET', '/v1/cluster');
  try {
    const [own, ...others]: ClusterNode[] = JSON.parse(body).nodes;
    return [own, ...others];
  } catch {
    throw new Lack(`the answer of ${node.name} is not from flowbus`);
  }
}

/** Throws Lack unless `size` nodes are alive in the view of the node with this name. */
export function checkAlive(name: string, view: readonly ClusterNode[], size: number): void {
  const alive = view.filter(({ state }) => state === 'alive').length;
  if (alive < size) throw new Lack(`${name} sees ${alive} of ${size} nodes`);
}

/** Throws Lack beside a node that cannot store. After a stop, the last node would have nowhere to keep its copies. */
export function checkWell(view: readonly ClusterNode[]): void {
  const [sick] = sickNodes(view);
  if (sick) throw new Lack(sick.message);
}

/** Throws Lack beside a wrong clock. A stop would move agents and schedules to that node. */
export function checkClocks(view: readonly ClusterNode[]): void {
  const [wrong] = wrongClocks(view);
  if (wrong) throw new Lack(wrong.message);
}

/** Throws Lack unless a takeover would find all work of the node with this name. */
export function checkCopies(name: string, row: ClusterNode, view: readonly ClusterNode[]): void {
  // While `replicas` changes node by node, the only node with 2 has nowhere to keep copies.
  const others = view.filter((other) => other !== row && other.state === 'alive');
  if (others.length > 0 && others.every(({ replicas }) => replicas === 1)) return;
  const { uncopied, archiveUncopied } = row;
  if (uncopied) throw new Lack(`${name} has no copies of ${counted(uncopied, 'mailbox', 'mailboxes')}`);
  if (archiveUncopied)
    throw new Lack(
      `${name} has not copied the finished tasks of ${counted(archiveUncopied, 'mailbox', 'mailboxes')}`,
    );
}

/** Throws Lack while a standby of the node is cold. A stop is safe then too, but its pause is longer. */
export function checkStandbys(name: string, { cold }: ClusterNode): void {
  if (cold) throw new Lack(`the standbys of ${name} are not filled yet`);
}

/** Asks each node itself, because the others learn of its copies with a delay. Throws Lack. */
export async function checkComplete(nodes: readonly Endpoint[]): Promise<void> {
  for (const node of nodes) {
    const view = await viewOf(node);
    checkWell(view);
    await ask(node, 'GET', '/readyz').catch(() => {
      throw new Lack(`${node.name} does not take agents`);
    });
    checkAlive(node.name, view, nodes.length);
    checkCopies(node.name, view[0], view);
  }
}

/** Throws Lack unless any one node may stop. */
export async function checkMayStop(nodes: readonly Endpoint[]): Promise<void> {
  await checkComplete(nodes);
  for (const node of nodes) {
    const view = await viewOf(node);
    checkClocks(view);
    checkStandbys(node.name, view[0]);
  }
}

/**
 * Repeats `check` until it throws no Lack, and says each new reason to wait. After `timeout` ms, it resolves with the last
 * Lack, and otherwise with null.
 */
export async function lackAfter(
  timeout: number,
  check: () => Promise<void>,
  say: (text: string) => void = () => {},
): Promise<Lack | null> {
  let said = '';
  for (const end = performance.now() + timeout; ; await sleep(POLL_INTERVAL))
    try {
      await check();
      return null;
    } catch (error) {
      if (!(error instanceof Lack)) throw error;
      if (performance.now() >= end) return error;
      if (error.message !== said) say(`waiting, because ${error.message}`);
      said = error.message;
    }
}
