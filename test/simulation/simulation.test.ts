import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { draw } from './plan.js';
import { putBack, RELAPSES } from './relapses.js';

const MAIN = fileURLToPath(new URL('./main.js', import.meta.url));

/** The simulator replaces globals of its process. */
function simulate(...options: string[]): Promise<{ status: number | null; text: string }> {
  const child = spawn(process.execPath, [MAIN, ...options], { stdio: ['ignore', 'pipe', 'inherit'] });
  let text = '';
  child.stdout.on('data', (part) => {
    text += part;
  });
  return new Promise((resolve) => child.once('close', (status) => resolve({ status, text })));
}

describe('the simulator', function () {
  this.timeout(180_000);

  // Each scenario four times: half a minute.
  it('finds nothing in 60 runs', async () => {
    const { status, text } = await simulate('--from', '1', '--runs', '60');
    assert.equal(status, 0, text);
  });

  it('sees 40 workers on four shards do 2,000 tasks, while workers, shards and a node die', async () => {
    const { agents, actions } = draw(1, { scenario: 'crew' });
    assert.ok(agents.filter(({ work }) => work > 0).length >= 40);
    for (const fault of ['die', 'cut', 'crash', 'fall'])
      assert.ok(
        actions.some((action) => action.do === fault),
        fault,
      );
    const { status, text } = await simulate('--scenario', 'crew', '--from', '1', '--runs', '1');
    assert.equal(status, 0, text);
    assert.ok(Number(/(\d+) messages published/.exec(text)?.[1]) >= 2000, text);
  });

  it('repeats a run, whatever fails in it', async () => {
    const options = ['--seed', '7', '--scenario', 'work', '--nodes', '2'];
    const [first, second] = await Promise.all([simulate(...options), simulate(...options)]);
    assert.match(first.text, /^seed 7, .* fingerprint [0-9a-f]{8}$/m);
    assert.equal(first.text, second.text);
  });

  for (const [name, { seed }] of Object.entries(RELAPSES)) {
    it(`finds ${name}`, async () => {
      const { status, text } = await simulate('--relapse', name, '--seed', String(seed));
      assert.equal(status, 1, text);
    });
  }

  it('refuses to put back a fault whose place has changed', () => {
    const replacement = { file: 'test/simulation/random.js', right: 'no such text', wrong: '' };
    assert.throws(() => putBack(replacement), /has this text 0 times/);
  });
});
