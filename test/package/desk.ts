/** What the operator's machine needs for `flowbus deploy`. */
import type { Machines } from './machines.js';
import type { Project } from './project.js';

/** Installs the built source in `tree` from its archive. */
export function installPacked(project: Project, tree: string): void {
  const archive = project.run('npm', 'pack', '--ignore-scripts', '--silent', tree).trim().split('\n').at(-1)!;
  project.install('--ignore-scripts', archive);
}

/** The desk has no route out, so npm must find all in the cache that the installs so far have filled. */
export function envOfDesk(project: Project, machines: Machines): NodeJS.ProcessEnv {
  const setting = (name: string): string => project.run('npm', 'config', 'get', name).trim();
  // Other tests install meanwhile, so the cache's `tmp` changes. npm writes content before its index entry.
  const [cache, copy] = [`${setting('cache')}/_cacache`, `${machines.dir}/npm/_cacache`];
  project.shell(`mkdir -p ${copy} && cp -a ${cache}/index-v5 ${cache}/content-v2 ${copy}/`);
  return {
    PATH: `${project.path}/node_modules/.bin:${process.env.PATH}`,
    npm_config_offline: 'true',
    npm_config_cache: `${machines.dir}/npm`,
    npm_config_registry: setting('registry'),
  };
}
