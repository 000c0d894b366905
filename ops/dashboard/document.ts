/** Serves a page as one document. Behind a load balancer, separate files could come from nodes of different versions. */
import { hash } from 'node:crypto';
import { answer, type HttpCall } from '../../shards/serving/connections/http/answer.js';
import type { Bundle } from './bundle.js';

const ICON = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><rect width="16" height="16" rx="4" fill="#2f5fd8"/><path d="M4 5h8M4 8h5M4 11h7" stroke="#fff" stroke-width="1.5" stroke-linecap="round"/></svg>`;

const hashOf = (text: string): string => `'sha256-${hash('sha256', text, 'base64')}'`;

/** `advice` is for a browser without JavaScript. */
export function documentHandler(
  { script, style }: Bundle,
  title: string,
  advice: string,
): (call: HttpCall) => Promise<undefined> {
  const page = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="robots" content="noindex">
<title>${title}</title>
<link rel="icon" href="data:image/svg+xml,${encodeURIComponent(ICON)}">
<style>${style}</style>
<body>
<noscript>${advice}</noscript>
<script type="module">${script}</script>
`;
  // A page shows text from any agent while it holds a token or a link. So only its own code may run.
  const policy = [
    "default-src 'none'",
    `script-src ${hashOf(script)}`,
    `style-src ${hashOf(style)}`,
    "connect-src 'self'",
    'img-src data:',
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
  ].join('; ');
  return async (call) => {
    answer(call, 200, 'text/html; charset=utf-8', page, { 'Content-Security-Policy': policy });
  };
}
