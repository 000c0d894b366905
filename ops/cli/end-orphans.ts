/** The program that the watchdog runs when flowbus has died. Its arguments are the process ids of the commands' shells. */
import { endCommand } from './processes.js';

await Promise.all(process.argv.slice(2).map((shell) => endCommand(Number(shell))));
