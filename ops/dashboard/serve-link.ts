/** The route of a link's page. It is the same for all links, so a mail scanner that fetches it learns and changes nothing. */
import { LINK } from './bundle.js';
import { documentHandler } from './document.js';

export const GET = documentHandler(LINK, 'Shared task', 'This page needs JavaScript.');
