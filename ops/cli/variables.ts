/** The environment of the programs that the command line starts for a user. */
import { resolve } from 'node:path';
import { agentIdOf, type ClientOptions, DEFAULT_URL } from './options.js';

/** The broker's secrets, and the files that may hold one. With them a program could make tokens or join the cluster. */
const SECRETS = /^FLOWBUS_(?:(?:OLD_)?(?:AUTH|MESH)_SECRET|JWKS_URL|JWKS_TOKEN_FILE|TLS_KEY_FILE|CONFIG$)/;

/** Variables that unset the broker's secrets, for a program that handles the text of other agents. */
export function noSecrets(): NodeJS.ProcessEnv {
  const names = Object.keys(process.env).filter((name) => SECRETS.test(name));
  return Object.fromEntries(names.map((name) => [name, undefined]));
}

/** Python holds back what it prints into a pipe, unless it gets this variable. The user's own value stays. */
export function unbufferedOutput(): NodeJS.ProcessEnv {
  return { PYTHONUNBUFFERED: process.env.PYTHONUNBUFFERED ?? '1' };
}

/** Turns headers and other values into `FLOWBUS_` variables. Null removes a variable. */
export function asVariables(
  headers: Record<string, string>,
  values: Record<string, string | null>,
): NodeJS.ProcessEnv {
  const variables = { ...values };
  for (const [name, value] of Object.entries(headers))
    variables[`HEADER_${name.toUpperCase().replace(/[^A-Z0-9]/g, '_')}`] = value;
  // No variable can hold a zero byte.
  return Object.fromEntries(
    Object.entries(variables).map(([name, value]) => [`FLOWBUS_${name}`, value?.replaceAll('\0', '\uFFFD')]),
  );
}

/** The variables that lead a `flowbus` call inside the command to the same bus. They include `noSecrets`. */
export function busVariables(options: ClientOptions): NodeJS.ProcessEnv {
  return {
    ...noSecrets(),
    FLOWBUS_URL: (options.url ?? [DEFAULT_URL]).join(','),
    FLOWBUS_CA_FILE: options.caFile && resolve(options.caFile),
    FLOWBUS_ENCRYPTION_KEY_FILE: options.encryptionKeyFile && resolve(options.encryptionKeyFile),
    // A flowbus call inside the command would replace this agent if it connected with the same id.
    FLOWBUS_AGENT_ID: undefined,
    FLOWBUS_TOKEN_FILE: undefined,
    FLOWBUS_TOKEN: agentIdOf({ token: options.token }) === undefined ? options.token : undefined,
  };
}
