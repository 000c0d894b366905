/** `GET /v1/whoami` tells a client its name and its admin rights, so that it offers only what will work. */
import { FlowbusError } from '../../../../lib/errors.js';
import { reportOf, type TokenReport } from '../../../../lib/security/token-report.js';
import { agentIdProblem } from '../../../../lib/topics/topic.js';
import type { RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames, flagOf } from './query.js';

export interface Whoami {
  readonly name: string;
  /** See `ownerFor`. */
  readonly owner?: string | undefined;
  /** The node that answered. */
  readonly node: string;
  /** The node has a mesh port, so `GET /v1/cluster` works. */
  readonly clustered: boolean;
  readonly needsToken: boolean;
  /** The node serves only the user who runs it, and root. A proxy on its machine must do the same. */
  readonly ownUserOnly: boolean;
  /** `topics` are dead letters and mailboxes, perhaps only of some topics. `bus` is everything else. */
  readonly may: Readonly<Record<'readBus' | 'readTopics' | 'changeTopics', boolean>>;
  /** Only with `explain=true`. */
  readonly token?: TokenReport;
}

/** With `agent`, the token is checked like that of a hello with this agentId. */
async function reportOn({ token, query, rights }: RouteCall, { context }: HttpApi): Promise<TokenReport> {
  const { authorise, guard } = context;
  if (authorise === null)
    throw new FlowbusError('BAD_OPTION', 'This broker requires no tokens, and ignores them.');
  const agentId = query.get('agent');
  if (agentId === null) return reportOf(rights);
  const problem = agentIdProblem(agentId);
  if (problem !== null) throw new FlowbusError('BAD_OPTION', `The agent is not valid: ${problem}.`);
  return reportOf(guard.rightsOf(await authorise(token, agentId)));
}

export async function whoami(call: RouteCall, api: HttpApi): Promise<Whoami> {
  const { query, rights, admin } = call;
  const { context } = api;
  checkNames(query, ['explain', 'agent']);
  const may = {
    readBus: admin.refusal('cluster', 'read') === null,
    readTopics: admin.refusal('topics', 'read') === null,
    changeTopics: admin.refusal('topics', 'change') === null,
  };
  return {
    name: rights.identity.name,
    owner: rights.identity.owner,
    node: context.node,
    clustered: context.cluster.exists,
    needsToken: context.authorise !== null,
    ownUserOnly: context.ownUserOnly,
    may,
    token: flagOf(query, 'explain') ? await reportOn(call, api) : undefined,
  };
}
