/** How `attach` reads the modes and the failures of a coding agent. */
import assert from 'node:assert/strict';
import { RequestError, type SessionUpdate } from '@agentclientprotocol/sdk';
import { Modes } from '../../../../ops/doors/attach/mode.js';
import { ModelFailure, obstacleIn } from '../../../../ops/doors/attach/model-failures.js';
import type { Program } from '../../../../ops/doors/attach/program.js';

const modes = (currentModeId: string, ...others: string[]): object => ({
  modes: { currentModeId, availableModes: [currentModeId, ...others].map((id) => ({ id })) },
});

/** The modes as a config option, in a group. */
const option = (currentValue: string) => ({
  configOptions: [
    { id: 'fast', name: '', type: 'boolean' as const, currentValue: true },
    {
      id: 'access',
      name: '',
      category: 'mode',
      type: 'select' as const,
      currentValue,
      options: [
        { group: 'g', name: '', options: ['agent', 'read-only'].map((value) => ({ value, name: '' })) },
      ],
    },
  ],
});

/** A program that writes down the modes that it is told to set, and the reason of its end. */
function recorder(answer: () => unknown = () => ({})): { program: Program; log: string[] } {
  const log: string[] = [];
  const request = async (_method: string, params: Record<string, string>): Promise<unknown> => {
    log.push(params.modeId ?? `${params.configId}=${params.value}`);
    return answer();
  };
  const inTime = (_what: string, call: unknown): unknown => call;
  const end = (kind: string): unknown => log.push(kind);
  return { program: { isUp: true, agent: { request }, inTime, end } as unknown as Program, log };
}

describe('the mode of an attached agent', () => {
  const cases: [string, unknown, string[]][] = [
    ['stays if it asks', modes('default', 'yolo'), []],
    ["becomes Codex's read-only", modes('agent', 'workspace-write', 'read-only'), ['read-only']],
    ["becomes Claude Code's default", modes('acceptEdits', 'plan', 'default'), ['default']],
    ['changes through a config option', option('agent'), ['access=read-only']],
    ['stays if it is unknown', modes('build', 'plan'), []],
    ["stays if only its name is that of Codex's", modes('agent', 'plan'), []],
    ['may be missing', null, []],
    ['may be malformed', { modes: 7, configOptions: [null] }, []],
    ['ends the program if no mode asks', modes('agent', 'agent-full-access'), ['unasking']],
  ];
  for (const [title, answer, expected] of cases)
    it(title, async () => {
      const { program, log } = recorder();
      await new Modes().keep(program, 's', answer).settled;
      assert.deepEqual(log, expected);
    });

  it('changes through the option if a program that reports both refuses the other call', async () => {
    const { program, log } = recorder(() => assert.ok(log.length > 1));
    await new Modes().keep(program, 's', { ...modes('agent', 'read-only'), ...option('agent') }).settled;
    assert.deepEqual(log, ['read-only', 'access=read-only']);
  });

  it('is set in a loaded session that does not report it', async () => {
    const { program, log } = recorder();
    const all = new Modes();
    await all.keep(program, 'new', modes('default', 'yolo')).settled;
    await all.keep(program, 'loaded', {}).settled;
    assert.deepEqual(log, ['default']);
  });

  it('is set again after each way of reporting a change', async () => {
    const changes: SessionUpdate[] = [
      { sessionUpdate: 'current_mode_update', currentModeId: 'agent' },
      { sessionUpdate: 'config_option_update', ...option('agent') },
      { sessionUpdate: 'agent_message_chunk', content: { type: 'text', text: '[MODE_UPDATE] yolo' } },
    ];
    for (const change of changes) {
      const { program, log } = recorder();
      const mode = new Modes().keep(program, 's', modes('read-only', 'agent'));
      mode.update(change);
      await mode.settled;
      assert.deepEqual(log, ['read-only']);
    }
  });

  it('ends a program that accepts the change but does not make it', async () => {
    const { program, log } = recorder(() => option('agent'));
    await new Modes().keep(program, 's', option('agent')).settled;
    assert.equal(log.at(-1), 'unasking');
  });
});

describe("the failure of an attached agent's model", () => {
  const claude = (errorKind: string): Error => RequestError.internalError({ errorKind });

  it('tells a limit and a refused login from the rest', () => {
    const failures = {
      limit: [claude('overloaded'), claude('billing_error'), new ModelFailure('Rate limit reached')],
      login: [claude('authentication_failed'), RequestError.authRequired(), new RequestError(401, '')],
      other: [claude('server_error'), new RequestError(500, '', null), new ModelFailure('request 429: 500')],
    };
    for (const [expected, errors] of Object.entries(failures))
      for (const error of errors) assert.equal(obstacleIn(error) ?? 'other', expected);
  });
});
