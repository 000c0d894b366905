/** The page that a link opens. It is the same for all links, so a mail scanner that fetches it learns and changes nothing. */
import { hash } from 'node:crypto';
import { answer, type HttpCall } from './answer.js';

const STYLE = `
:root { color-scheme: light dark; font: 17px/1.5 system-ui, sans-serif }
main { max-width: 40rem; margin: 1.5rem auto; padding: 0 .6rem }
h1 { font-size: 1.4rem; margin: 0 }
p { white-space: pre-wrap; overflow-wrap: anywhere }
p:empty { display: none }
small, #progress { opacity: .7 }
section, #result { border: 1px solid #8886; border-radius: .6rem; padding: 1rem }
#question { font-weight: 600; margin: 0 }
fieldset { border: 0; margin: 0; padding: 0; min-width: 0 }
form { display: flex; gap: .6rem; margin-top: .8rem }
button, input { font: inherit; padding: .6rem .9rem; border: 1px solid #888; border-radius: .4rem }
input, button[value] { flex: 1; min-width: 0 }
button[value=yes] { background: #1d5fd1; border-color: #1d5fd1; color: #fff }
`;

const SCRIPT = `
const $ = (id) => document.getElementById(id);
const show = (id, text) => { if ($(id).textContent !== text) $(id).textContent = text; };
const STATES = { waiting: 'Waiting', working: 'Working', asking: 'Needs an answer', done: 'Done', failed: 'Failed', cancelled: 'Cancelled' };
const events = new EventSource(location.pathname + '/events?poll=true');
let link = {}, asked, answered;

// Keeps a number that parsing would change, such as a 64-bit id.
const asWritten = (_, value, context) => typeof value === 'number' && context && context.source !== String(value) ? JSON.rawJSON(context.source) : value;
function textOf({ data, encoding, omitted }) {
  if (omitted || (encoding && data)) return '(This content is ' + (omitted ?? 'binary') + ', and cannot be shown here.)';
  return typeof data === 'string' ? data : JSON.stringify(data, null, 2) ?? '';
}
function render() {
  show('state', document.title = STATES[link.state] ?? 'This link is not valid');
  $('ask').hidden = !asked || link.question !== asked || answered === asked;
  $('reply').hidden = !link.canAnswer;
  $('readonly').hidden = link.canAnswer;
}
events.addEventListener('link', ({ data }) => {
  link = JSON.parse(data);
  render();
});
events.addEventListener('step', ({ data }) => {
  const step = JSON.parse(data, asWritten), text = textOf(step);
  if (step.kind === 'begin') show('text', '');
  if (step.kind === 'text') $('text').append(text);
  if (step.kind === 'progress') show('progress', text);
  if (step.kind === 'question') {
    asked = step.n;
    show('question', text);
  }
  if (step.kind in STATES) {
    events.close();
    link = { state: step.kind };
    show('progress', '');
    if (text !== $('text').textContent) show('result', text);
  }
  render();
});
events.onerror = async () => {
  if (events.readyState !== EventSource.CLOSED) return;
  // A proxy's error also ends an EventSource for good.
  const response = await fetch(events.url, { method: 'HEAD' }).catch(() => null);
  if (response?.status !== 404) return show('notice', 'The connection is lost. Reload the page.');
  link = {};
  for (const id of ['text', 'progress']) show(id, '');
  show('notice', 'It may have expired or been withdrawn. Ask its sender for a new one.');
  render();
};
document.onsubmit = async (event) => {
  event.preventDefault();
  const question = asked, body = event.submitter?.value || $('own').value;
  $('reply').disabled = true;
  try {
    const response = await fetch(location.pathname + '/answer?question=' + question, { method: 'POST', body });
    if (response.ok) answered = question;
    show('notice', response.ok ? 'You answered: ' + body : (await response.json()).message);
  } catch {
    show('notice', 'Your answer was not confirmed. Send it again.');
  }
  $('reply').disabled = false;
  render();
};
`;

const PAGE = `<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="robots" content="noindex">
<title>Shared task</title>
<style>${STYLE}</style>
<main>
  <small>Shared task</small>
  <h1 id="state" aria-live="polite">Connecting…</h1>
  <noscript>This page needs JavaScript.</noscript>
  <p id="progress"></p>
  <p id="text"></p>
  <section id="ask" hidden>
    <p id="question"></p>
    <small id="readonly">This link cannot answer this question.</small>
    <fieldset id="reply">
      <form><button value="yes">Yes</button><button value="no">No</button></form>
      <form><input id="own" aria-label="Another answer" placeholder="Another answer" required><button>Send</button></form>
    </fieldset>
  </section>
  <p id="notice" role="status"></p>
  <p id="result"></p>
</main>
<script type="module">${SCRIPT}</script>
</html>`;

const sourceOf = (text: string): string => `'sha256-${hash('sha256', text, 'base64')}'`;

/** Every response under a link has these, errors included. */
export const LINK_HEADERS = new Map([
  ['Access-Control-Allow-Origin', '*'],
  ['Cache-Control', 'no-store'],
  ['Referrer-Policy', 'no-referrer'],
  ['X-Frame-Options', 'DENY'],
  [
    'Content-Security-Policy',
    `default-src 'none'; script-src ${sourceOf(SCRIPT)}; style-src ${sourceOf(STYLE)}; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'`,
  ],
]);

export async function sharePage(call: HttpCall): Promise<undefined> {
  answer(call, 200, 'text/html; charset=utf-8', PAGE);
}
