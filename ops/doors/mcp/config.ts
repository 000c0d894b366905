/** `flowbus mcp --config`: what a host needs to start this server with the same options. */
import { isAbsolute, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { DEFAULT_URL } from '../../cli/options.js';
import { ATTACHED } from '../join.js';
import { launchOf } from './launch.js';
import type { McpOptions } from './window.js';

/** The path is relative to `dist/ops/doors/mcp/`, in a checkout as in an install. */
const PROGRAM = fileURLToPath(new URL('../../../../ops/flowbus.js', import.meta.url));
const TOKEN = 'FLOWBUS_TOKEN';

const WHERE = {
  claude:
    'put this into .mcp.json in your project. To let new work wake Claude Code, start it with "claude --dangerously-load-development-channels server:flowbus"',
  codex: 'add this to ~/.codex/config.toml. It lets Codex call these tools without asking you',
  gemini: 'merge this into .gemini/settings.json, in your project or your home',
};

export type Host = keyof typeof WHERE;

function argumentsOf(options: McpOptions): string[] {
  const { capability = [], learnAddresses: learn, caFile, wait, toolWait } = options;
  const single = {
    'agent-id': options.agentId,
    description: options.description,
    'token-file': options.tokenFile && resolve(options.tokenFile),
    'ca-file': caFile && resolve(caFile),
    'encryption-key-file': options.encryptionKeyFile && resolve(options.encryptionKeyFile),
    wait: wait && `${wait}ms`,
    'tool-wait': toolWait && `${toolWait}ms`,
    'learn-addresses': learn === false ? 'off' : learn?.join(','),
  };
  const flags = Object.entries(single).flatMap(([name, value]) => (value ? [`--${name}=${value}`] : []));
  if (options.allowPlain) flags.push('--allow-plain');
  return ['mcp', ...capability.map((name) => `--capability=${name}`), ...flags];
}

/** Users often commit a host's settings. So the token passes from the host's environment, unless `printsToken`. */
export function configOf(
  host: Host,
  options: McpOptions,
  printsToken: boolean,
): { text: string; advice: string } {
  const [command, ...args] = [
    ...launchOf(PROGRAM, process.execPath, process.env.PATH),
    ...argumentsOf(options),
  ];
  const url = options.url?.join(',') || DEFAULT_URL;
  const token = printsToken ? options.token : undefined;
  const aboutToken = token
    ? 'It holds your token: do not commit it'
    : `Set ${TOKEN} where you start the host`;
  const aboutPath = `Start the host where "${command}" is on the PATH, with Node.js 26 or later`;
  const advice = [WHERE[host], options.token && aboutToken, !isAbsolute(command) && aboutPath]
    .filter(Boolean)
    .join('. ');
  if (host === 'codex') {
    const lines = [
      // The file that this is appended to may not end its last line.
      '\n[mcp_servers.flowbus]',
      `command = ${JSON.stringify(command)}`,
      `args = ${JSON.stringify(args)}`,
      `env.FLOWBUS_URL = ${JSON.stringify(url)}`,
      ...(token ? [`env.${TOKEN} = ${JSON.stringify(token)}`] : []),
      // Codex passes on only the variables that are named here.
      `env_vars = [${token ? '' : `"${TOKEN}", `}"${ATTACHED}"]`,
      // Codex may otherwise begin its first turn without the tools, and refuse those that change something.
      'required = true',
      'default_tools_approval_mode = "approve"',
    ];
    return { text: lines.join('\n'), advice };
  }
  const server = { command, args, env: { FLOWBUS_URL: url, [TOKEN]: token || `\${${TOKEN}:-}` } };
  return { text: JSON.stringify({ mcpServers: { flowbus: server } }, null, 2), advice };
}
