import assert from 'node:assert/strict';
import { launchOf } from '../../../../ops/doors/mcp/launch.js';

const PROGRAM = '/shop/node_modules/flowbus/ops/flowbus.js';
const BREW = '/opt/homebrew/Cellar/node/26.1.0/bin/node';
const NVM = '/home/ann/.nvm/versions/node/v26.1.0';
const LINKS: Record<string, string> = {
  '/opt/homebrew/bin/node': BREW,
  '/run/fnm_multishells/4711_1799567233/bin/node': `${NVM}/bin/node`,
};

describe("the command in a host's settings", () => {
  const cases: [what: string, node: string, searchPath: string, command: string][] = [
    ['a link that outlasts the version', BREW, '/usr/bin:/opt/homebrew/bin', '/opt/homebrew/bin/node'],
    ['a path without a version, also outside the PATH', '/usr/bin/node', '', '/usr/bin/node'],
    ['the bare name under a version manager', `${NVM}/bin/node`, `${NVM}/bin:/usr/bin`, 'node'],
    ['no link of one shell', `${NVM}/bin/node`, '/run/fnm_multishells/4711_1799567233/bin', 'node'],
  ];
  for (const [what, node, searchPath, command] of cases)
    it(`is ${what}`, () => {
      assert.deepEqual(
        launchOf(PROGRAM, node, searchPath, (path) => LINKS[path] ?? path),
        [command, PROGRAM],
      );
    });

  it('is flowbus itself, if that is installed in the folder of one version', () => {
    assert.deepEqual(launchOf(`${NVM}/lib/node_modules/flowbus/ops/flowbus.js`, `${NVM}/bin/node`), [
      'flowbus',
    ]);
  });
});
