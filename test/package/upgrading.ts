/** What the tests of upgrades share: agents of any release, and nodes that change their release. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Agent, connect } from '../../lib/client/index.js';
import type { Member } from '../integration/member.js';

/** The format of a data directory in which this release has stored a task. */
export const TASK_FORMAT = 4;

export const formatOf = (dataDir: string): number => Number(readFileSync(join(dataDir, 'format'), 'utf8'));

/** Stops the node at SIGTERM, and starts it with this release. */
export const upgrade = (member: Member): Promise<void> => restart(member, TODAY.program);

/** Stops the node at SIGTERM, and starts it with the `program` of any release. */
export async function restart(member: Member, program: string | undefined): Promise<void> {
  member.run!.child.kill('SIGTERM');
  assert.equal(await member.run!.ended, 0, member.run!.err);
  member.program = program;
  await member.start();
}

/** Stops the node. The `program` of an earlier release must then refuse its directory. */
export async function assertNoWayBack(member: Member, program: string): Promise<void> {
  member.run!.child.kill('SIGTERM');
  await member.run!.ended;
  member.program = program;
  await assert.rejects(member.start());
  assert.match(member.run!.err, new RegExp(`has format ${TASK_FORMAT}, and this release of flowbus reads`));
}

/** Stands for this release where an earlier one could. */
export const TODAY = { program: undefined, sdk: undefined };

export class Agents {
  readonly #agents: Agent[] = [];

  /** Connects with the release's SDK. The agent reconnects quickly, and its errors end nothing. */
  async join(
    { sdk }: { sdk: string | undefined },
    members: readonly Member[],
    agentId?: string,
  ): Promise<Agent> {
    const open: typeof connect = sdk === undefined ? connect : (await import(sdk)).connect;
    const agent = await open(
      members.map(({ url }) => url),
      { ...(agentId !== undefined && { agentId }), reconnect: { minDelay: 50, maxDelay: 200 } },
    );
    this.#agents.push(agent.on('error', () => {}));
    return agent;
  }

  async close(): Promise<void> {
    await Promise.all(this.#agents.splice(0).map((agent) => agent.close()));
  }
}
