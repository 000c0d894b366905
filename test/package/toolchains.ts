/** Other versions of npm, from the registry. */
import assert from 'node:assert/strict';
import { mkdirSync, symlinkSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { Project } from './project.js';

/** Skips a suite that lacks a program, except in CI. */
export function skip(suite: Mocha.Context, missing: string): never {
  assert.ok(!process.env.CI, missing);
  console.log(`      ${missing}`);
  return suite.skip();
}

/** Returns the environment of a user whose `npm` has this major version. */
export function toolchain(major: number): NodeJS.ProcessEnv {
  const tools = new Project();
  tools.install('--ignore-scripts', `npm@${major}`);
  const bin = join(tools.path, 'bin');
  mkdirSync(bin);
  symlinkSync(process.execPath, join(bin, 'node'));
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
