/** The tutorial as its reader runs it: from the packed archive, with the real npx. */
import { command, Reader } from '../manual/tutorial.js';
import { Project, ROOT } from './project.js';

describe('the tutorial, from the archive', function () {
  this.timeout(360_000);
  let project: Project;
  let reader: Reader;

  before(() => {
    project = new Project({ ...process.env, npm_config_prefer_offline: 'true', npm_config_audit: 'false' });
    reader = new Reader(project.path);
    project.run('npm', 'pack', '--silent', '--ignore-scripts', ROOT);
    for (const start of ['npm init', 'npm pkg', 'npm i /path', 'cp ', 'npm i openai']) {
      project.shell(command(start).replace('/path/to/flowbus', '.'));
    }
  });

  after(async () => {
    await reader.leave();
    await project.remove();
  });

  it('writes the briefing through a kill and a restart, and repeats no finished model call', () =>
    reader.followTutorial());
});
