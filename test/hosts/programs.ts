/** The real programs: their versions, and a home for each that knows only the mock model. */
import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import type { Model } from './model.js';
import { assertIsolated } from './namespace.js';

export const VERSIONS = {
  '@google/gemini-cli': '0.72.0',
  '@openai/codex': '0.177.3',
  '@anthropic-ai/claude-code': '2.1.361',
  '@agentclientprotocol/claude-agent-acp': '0.117.1',
  '@agentclientprotocol/codex-acp': '2.14.1',
  '@modelcontextprotocol/conformance': '0.2.0-alpha.12',
};

export const FLOWBUS = fileURLToPath(new URL('../../../ops/flowbus.js', import.meta.url));

export interface Host {
  /** The program and its first arguments. */
  command: string[];
  /** The whole environment. No key and no proxy of the user gets in. */
  env: NodeJS.ProcessEnv;
  /** An empty project folder. */
  cwd: string;
  /** Adds what `flowbus mcp --config` has printed to the user's settings, or the project's. */
  configure(printed: string): void;
}

const PATHS = {
  gemini: '.bin/gemini',
  codex: '.bin/codex',
  // The command `claude` needs an install script. The package has this launcher for installs without one.
  claude: '@anthropic-ai/claude-code/cli-wrapper.cjs',
  'claude-agent-acp': '.bin/claude-agent-acp',
  'codex-acp': '.bin/codex-acp',
  conformance: '.bin/conformance',
};

/** The path of an installed program. Every test gets it here, so none can run outside the namespace. */
export function program(name: keyof typeof PATHS): string {
  assertIsolated();
  const folder =
    process.env.HOST_PROGRAMS ?? assert.fail('HOST_PROGRAMS is not set. Use "npm run test:hosts".');
  return join(folder, 'node_modules', PATHS[name]);
}

/** An environment with a new, empty home. */
export function bareEnv(): NodeJS.ProcessEnv & { HOME: string } {
  // `leftovers.ts` finds processes by TEST_RUN_PID.
  const { PATH, TMPDIR, TEST_RUN_PID } = process.env;
  return { PATH, TMPDIR, TEST_RUN_PID, HOME: tempDir('home'), NO_COLOR: '1' };
}

/** Runs a command that gets only the variables of `env`. */
export function run([file, ...args]: string[], { env, cwd }: { env: NodeJS.ProcessEnv; cwd?: string }): Run {
  const unset = Object.fromEntries(Object.keys(process.env).map((name) => [name, undefined]));
  const started = new Run(args, { ...unset, ...env }, cwd, file);
  // The hosts would wait for more of the prompt.
  started.child.stdin?.end();
  return started;
}

/** Resolves with what `flowbus mcp --config` prints. */
export async function configOf(args: string[], env: NodeJS.ProcessEnv): Promise<string> {
  const config = run([FLOWBUS, 'mcp', '--config', ...args], { env });
  assert.equal(await config.exit(), 0, config.err);
  return config.out;
}

export function gemini(model: Model): Host {
  const env = {
    ...bareEnv(),
    GOOGLE_GEMINI_BASE_URL: model.url,
    GEMINI_API_KEY: 'mock',
    GEMINI_CLI_TRUST_WORKSPACE: 'true',
  };
  const settings = {
    security: { auth: { selectedType: 'gemini-api-key' } },
    privacy: { usageStatisticsEnabled: false },
    telemetry: { enabled: false },
    general: { enableAutoUpdate: false, enableAutoUpdateNotification: false },
  };
  mkdirSync(join(env.HOME, '.gemini'));
  const configure = (printed: string): void =>
    writeFileSync(
      join(env.HOME, '.gemini', 'settings.json'),
      JSON.stringify({ ...settings, ...JSON.parse(printed) }),
    );
  configure('{}');
  // With a named model, Gemini CLI does not ask another model which one to use.
  const command = [program('gemini'), '--model', 'gemini-2.5-flash'];
  return { command, env, cwd: tempDir('project'), configure };
}

export function codex(model: Model): Host {
  const env = bareEnv();
  mkdirSync(join(env.HOME, '.codex'));
  const configure = (printed: string): void =>
    appendFileSync(join(env.HOME, '.codex', 'config.toml'), printed);
  configure(`
model = "mock"
model_provider = "mock"
check_for_update_on_startup = false
analytics = { enabled = false }
feedback = { enabled = false }
otel = { exporter = "none", metrics_exporter = "none" }
features = { apps = false, plugins = false }
model_providers.mock = { name = "mock", base_url = "${model.url}/v1", wire_api = "responses", request_max_retries = 0, stream_max_retries = 0 }
`);
  return { command: [program('codex')], env, cwd: tempDir('project'), configure };
}

/** `settings` are the user's own. */
export function claude(model: Model, settings: object = {}): Host {
  const env = {
    ...bareEnv(),
    ANTHROPIC_BASE_URL: model.url,
    ANTHROPIC_API_KEY: 'mock',
    CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC: '1',
    CLAUDE_CODE_MAX_RETRIES: '0',
    // The model would otherwise have to search for the tools of an MCP server first.
    ENABLE_TOOL_SEARCH: 'false',
  };
  mkdirSync(join(env.HOME, '.claude'));
  writeFileSync(
    join(env.HOME, '.claude', 'settings.json'),
    JSON.stringify({ enableAllProjectMcpServers: true, ...settings }),
  );
  const cwd = tempDir('project');
  const configure = (printed: string): void => writeFileSync(join(cwd, '.mcp.json'), printed);
  return { command: [process.execPath, program('claude')], env, cwd, configure };
}
