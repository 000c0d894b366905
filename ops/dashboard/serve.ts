/** The route of the dashboard. */
import { DASHBOARD } from './bundle.js';
import { documentHandler } from './document.js';

export const GET = documentHandler(
  DASHBOARD,
  'flowbus',
  'The dashboard needs JavaScript. In a terminal, try "flowbus top".',
);
