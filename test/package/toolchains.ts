/** Other versions of npm, from the registry, and the Node.js that each runs on. */
import assert from 'node:assert/strict';
import { mkdirSync, symlinkSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { Project } from './project.js';

/**
 * The program of a Node.js on which npm 12 runs. `NODE_22` names it where the tests run on Node.js 20. Without
 * one, a suite is skipped, except in CI.
 */
export function newNode(suite: Mocha.Context): string {
  const node = process.env.NODE_22 || (Number.parseInt(process.versions.node, 10) >= 22 && process.execPath);
  return node || skip(suite, 'npm 12 needs Node.js 22.22.2 or later: set NODE_22 to the path of its program');
}

/** The program of the container image's Node.js. `NODE_24` names it where the tests run on another version. */
export function imageNode(suite: Mocha.Context): string {
  const node = process.env.NODE_24 || (process.versions.node.startsWith('24.') && process.execPath);
  return node || skip(suite, 'the image has Node.js 24: set NODE_24 to the path of its program');
}

/** Skips a suite that lacks a program, except in CI. */
export function skip(suite: Mocha.Context, missing: string): never {
  assert.ok(!process.env.CI, missing);
  console.log(`      ${missing}`);
  return suite.skip();
}

/** Returns the environment of a user whose `npm` has this major version, and whose `node` is this program. */
export function toolchain(major: number, node = process.execPath): NodeJS.ProcessEnv {
  const tools = new Project();
  tools.install('--ignore-scripts', `npm@${major}`);
  const bin = join(tools.path, 'bin');
  mkdirSync(bin);
  symlinkSync(node, join(bin, 'node'));
  for (const name of ['npm', 'npx'])
    symlinkSync(join(tools.path, 'node_modules/.bin', name), join(bin, name));
  // `npm run` has added the programs and the settings of this checkout, which a new user does not have.
  const folders = process.env.PATH!.split(delimiter).filter((folder) => !folder.includes('node_modules'));
  const env: NodeJS.ProcessEnv = { ...process.env, PATH: [bin, ...folders].join(delimiter) };
  for (const name of Object.keys(env)) if (/^npm_(?!config_registry$)/.test(name)) env[name] = undefined;
  // Nor does that user have `support/precompiled-start.cts`.
  env.NODE_OPTIONS = undefined;
  // The cache saves time, and changes no result.
  env.npm_config_prefer_offline = 'true';
  assert.match(new Project(env).run('npm', '--version'), new RegExp(`^${major}\\.`));
  return env;
}
