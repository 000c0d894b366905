/** `flowbus deploy rotate`. Nodes reread their secrets and certificates, so none restarts. */
import { join } from 'node:path';
import { FlowbusError } from '../../lib/errors.js';
import { sleep } from '../../lib/repeating.js';
import { CommandError, Exit } from '../cli/exit.js';
import { checkRunning, type Deployment, forAll } from './deployment.js';
import { secretFilesOf } from './plan.js';
import { onHost } from './ssh.js';

export type Rotatable = 'mesh' | 'tokens' | 'certificates';

/** A node rereads its files every second, and reports nothing of its mesh secret (ms). */
const REREAD_TIME = 3000;

async function prepare(deployment: Deployment): Promise<void> {
  const { folder } = deployment;
  const facts = await deployment.survey();
  for (const [i, host] of folder.file.hosts.entries()) checkRunning(host, facts[i]);
  for (const host of folder.file.hosts)
    if (folder.needsCertificate(host)) await folder.renewCertificate(host);
}

/** Gives each host the folder's secrets and its certificate, and waits until all nodes take a token of the new secret. */
async function distribute(deployment: Deployment): Promise<void> {
  const { folder } = deployment;
  await forAll(folder.file.hosts, (host) => onHost(host, 'write', { files: secretFilesOf(folder, host) }));
  await deployment.awaitComplete(await deployment.nodes());
  await folder.writeEnvironment();
}

/** Call this when all nodes have the new secret. The folder keeps a stolen secret until it is revoked, so a repeat finds it. */
async function dropOldAuthSecret(deployment: Deployment, isStolen: boolean): Promise<void> {
  const { folder } = deployment;
  const path = join(folder.path, 'secrets', 'old-auth-secret');
  if (isStolen && !(await deployment.runCommand(folder.file.hosts[0], 'revoke', '--secret-file', path)))
    throw new CommandError(
      Exit.failed,
      'CANNOT_REVOKE',
      'the stolen secret still works',
      'Remove the cause, and run the command again.',
    );
  folder.dropOld('auth-secret');
  await distribute(deployment);
}

/** `isStolen`: no earlier secret for tokens stays, and all that their tokens have opened ends. */
export async function rotate(
  deployment: Deployment,
  parts: readonly Rotatable[],
  isStolen: boolean,
): Promise<void> {
  const { folder, say } = deployment;
  const issuedHosts = folder.file.hosts.filter(({ cert }) => cert === undefined);
  if (isStolen && folder.isChanging('auth-secret')) await finishRotation(deployment, true);
  else await prepare(deployment);
  if (parts.includes('mesh')) folder.changeSecret('mesh-secret');
  const hasNewAuthSecret = parts.includes('tokens') && folder.changeSecret('auth-secret');
  if (parts.includes('certificates')) for (const host of issuedHosts) await folder.renewCertificate(host);
  await distribute(deployment);
  if (isStolen) await dropOldAuthSecret(deployment, true);
  if (parts.includes('certificates'))
    say(`${issuedHosts.length} hosts have a new certificate from the same authority`);
  if (parts.includes('mesh')) {
    await sleep(REREAD_TIME);
    folder.dropOld('mesh-secret');
    await distribute(deployment);
    say('all nodes have a new mesh secret, and refuse the old one in a minute');
  }
  if (isStolen) say('Tokens have a new secret. Give each agent a new token, and declare its schedules again');
  else if (parts.includes('tokens')) {
    say(
      hasNewAuthSecret
        ? 'tokens have a new secret'
        : 'tokens keep their secret, because its last change is not finished',
    );
    say('Old tokens still work. Give each agent a new one, and then run "flowbus deploy rotate --finish"');
  }
}

export async function finishRotation(deployment: Deployment, isStolen: boolean): Promise<void> {
  if (isStolen && !deployment.folder.isChanging('auth-secret'))
    throw new FlowbusError(
      'BAD_OPTION',
      'there is no old secret; omit --finish if the present one was stolen, or give an earlier one to "flowbus revoke --secret-file"',
    );
  await prepare(deployment);
  // An interrupted rotation may have left a node without the new secret.
  await distribute(deployment);
  await dropOldAuthSecret(deployment, isStolen);
  if (!isStolen) deployment.say('in a minute, all nodes refuse the tokens of the old secret');
}
