/** Agents, HTTP calls and data directories of any release, for the tests of upgrades and of stored data. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Agent, type ConnectOptions, connect } from '../../lib/client/index.js';
import { until } from '../support/until.js';
import type { Member } from './member.js';

export const formatOf = (dataDir: string): number => Number(readFileSync(join(dataDir, 'format'), 'utf8'));

/** Stands for this release where the last one could. */
export const TODAY = { program: undefined, sdk: undefined };

export class Agents {
  readonly #agents: Agent[] = [];

  /** Connects with the release's SDK. The agent reconnects quickly, and its errors end nothing. */
  async join(
    { sdk }: { sdk: string | undefined },
    members: readonly Member[],
    agentId?: string,
    options: ConnectOptions = {},
  ): Promise<Agent> {
    const open: typeof connect = sdk === undefined ? connect : (await import(sdk)).connect;
    const agent = await open(
      members.map(({ url }) => url),
      { ...(agentId !== undefined && { agentId }), reconnect: { minDelay: 50, maxDelay: 200 }, ...options },
    );
    this.#agents.push(agent.on('error', () => {}));
    return agent;
  }

  async close(): Promise<void> {
    await Promise.all(this.#agents.splice(0).map((agent) => agent.close()));
  }
}

/** Calls the HTTP API. It asks again while a mailbox is on its way to another node. */
export async function call<T>(node: Member, path: string, init?: RequestInit): Promise<T> {
  let body = '';
  await until(
    () => `an answer to ${path}, not ${body}`,
    async () => {
      const response = await node.fetch(path, init);
      body = (await response.text()) || '{}';
      assert.ok(response.ok || response.status === 503, `${path}: ${body}`);
      return response.ok && !JSON.parse(body).missing?.length;
    },
  );
  return JSON.parse(body);
}
