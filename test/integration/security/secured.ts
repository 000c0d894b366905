/** Brokers that require tokens, and clients that present one. */
import { renameSync, writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { Agent, ConnectOptions } from '../../../lib/client/index.js';
import type { BrokerConfig } from '../../../lib/config/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import { issueToken } from '../../../lib/security/token.js';
import type { RunningNode, StartOptions } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { join, nameOn, startBroker } from '../broker/node.js';

export const SECRET = 'a secret of at least thirty-two bytes';

/** A broker in this process or in another. */
export interface Bus {
  readonly url: string;
}

/** Starts a node with four shards that accepts the tokens of `tokenFor`. The caller must stop it. */
export function startSecured(
  config: Partial<BrokerConfig> = {},
  options: StartOptions = {},
): Promise<RunningNode> {
  const secured = { authSecret: SECRET, meshSecret: SECRET };
  return startBroker({ shards: 4, ...secured, ...config }, options);
}

/** All rights but `admin`. */
export const USUAL: Grant = {
  publish: ['**'],
  subscribe: ['**', '_agent.*', '_capability.*'],
  groups: ['*'],
  send: { agents: ['*'], capabilities: ['*'] },
  capabilities: ['*'],
  quotas: ['*'],
  resolve: ['*'],
};

export const ADMIN: Grant = { admin: true, ...USUAL };

/** With null as its `grant`, the token has no claim, and so needs an entry in the rights file. */
export function tokenFor(agentId: string, grant: Grant | null = USUAL, expiresIn?: number): Promise<string> {
  return issueToken(SECRET, agentId, { grant: grant ?? undefined, expiresIn });
}

/** An agent of the SDK that `closeAgents` ends. */
export async function joinWith(
  bus: Bus,
  agentId: string,
  grant?: Grant | null,
  options: ConnectOptions = {},
): Promise<Agent> {
  return join(bus.url, { agentId, token: await tokenFor(agentId, grant), ...options });
}

export async function jsonWith(
  bus: Bus,
  agentId: string,
  grant?: Grant | null,
  hello: object = {},
): Promise<JsonClient> {
  const token = await tokenFor(agentId, grant);
  return JsonClient.join(`${bus.url}/?agentId=${agentId}`, { agentId, token, ...hello });
}

/** Keeps a node busy until all four shards serve agents. */
export async function wakeAll(node: RunningNode): Promise<void> {
  const load = await Promise.all([0, 1, 2, 3].map((slot) => jsonWith(node, nameOn(slot, 'load', 4))));
  const publish = JSON.stringify({ op: 'publish', topic: 'load', data: Array(2000).fill({ a: 1 }) });
  while (node.activeShards < 4) {
    for (const client of load) for (let i = 0; i < 50; i++) client.send(publish);
    await Promise.all(load.map((client) => client.settle()));
  }
  await Promise.all(load.map((client) => client.leave()));
}

export interface Called {
  status: number;
  /** The parsed answer, or `{ text }` if it is not JSON. */
  body: Record<string, unknown>;
}

/** Makes one HTTP request, such as `GET /v1/agents`. */
export async function call(bus: Bus, token: string, request: string, body?: string): Promise<Called> {
  const [method, path] = request.split(' ');
  const headers = { Authorization: `Bearer ${token}` };
  const response = await fetch(bus.url.replace('ws', 'http') + path, { method, headers, body });
  const text = await response.text();
  const isJson = response.headers.get('content-type')?.includes('json');
  return { status: response.status, body: isJson ? JSON.parse(text) : { text } };
}

/** Resolves with `ok`, or with the code of the rejection. */
export function outcomeOf(attempt: Promise<unknown>): Promise<string> {
  return attempt.then(
    () => 'ok',
    (error) => error.code ?? String(error),
  );
}

/** A file whose contents a test replaces in one step. Objects are written as JSON. */
export class ChangingFile {
  readonly path = joinPath(tempDir('file'), 'contents');

  constructor(contents: object | string | Buffer) {
    this.write(contents);
  }

  write(contents: object | string | Buffer): void {
    const isRaw = typeof contents === 'string' || Buffer.isBuffer(contents);
    writeFileSync(`${this.path}.new`, isRaw ? contents : JSON.stringify(contents));
    renameSync(`${this.path}.new`, this.path);
  }
}
