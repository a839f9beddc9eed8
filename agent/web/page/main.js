// Opens the session, and draws the view that the address names.
import { SUMMARY, codeInAddress, openSession, session } from './data/api.js';
import { live, receive } from './data/store.js';
import { joinStream } from './data/stream.js';
import { closeDialog, drawDialog } from './dialogs/dialog.js';
import { listenToKeys } from './keys.js';
import { html, patch } from './lib/html.js';
import { redraw, startRendering } from './lib/render.js';
import { route } from './lib/route.js';
import { frame, labelTab } from './parts/frame.js';
import { command, placeholder } from './parts/layout.js';
import { cellView } from './views/cell.js';
import { domainsView } from './views/domains.js';
import { eventsView } from './views/events.js';
import { editorView } from './views/editor.js';
import { jobView } from './views/job.js';
import { jobsView } from './views/jobs.js';
import { nodeView } from './views/node.js';
import { nodesView } from './views/nodes.js';
import { secretsView } from './views/secrets.js';
import { sqlView } from './views/sql.js';
import { taskView } from './views/task.js';
import { updatesView } from './views/updates.js';
import { usageView } from './views/usage.js';
import { usersView } from './views/users.js';
import { volumeView, volumesView } from './views/volumes.js';

/** Times such as "12 s" advance at this interval, and polled documents become due. */
const REDRAW_INTERVAL_MS = 1000;
const RETRY_INTERVAL_MS = 1000;

/** By the pattern of their address. A view is a function from the address's arguments and parameters to markup. */
const VIEWS = new Map([
  ['cell', cellView],
  ['jobs', jobsView],
  ['job/*/*', jobView],
  ['deploy', editorView],
  ['edit/*/*/*', editorView],
  ['task/*/*/*', taskView],
  ['nodes', nodesView],
  ['node/*', nodeView],
  ['volumes', volumesView],
  ['volume/*/*/*', volumeView],
  ['secrets', secretsView],
  ['domains', domainsView],
  ['users', usersView],
  ['events', eventsView],
  ['usage', usageView],
  ['sql', sqlView],
  ['updates', updatesView],
]);

/** Invisible. The browser loads the fonts while it waits for the first summary, and not when it draws that. */
const FONT_SAMPLES = html`<div class="fonts" aria-hidden="true">${['sans', 'mono'].map(font => ['', 'w5', 'w6'].map(
  weight => html`<p class="${font} ${weight}">Task 1\u202f000 – … × ’ →</p>`))}</div>`;

let sessionError = null;

const message = (heading, text, help) => html`<div class="empty">
  <h1>${heading}</h1><p class="lead">${text}</p>${help && command(help)}</div>`;

function body({ view, args, query }, cell) {
  if (session.ended) {
    return message('This page needs a new link', 'Its link was used before, or its session has ended.', 'covey ui');
  }
  if (!cell) return [placeholder(), FONT_SAMPLES];
  const draw = VIEWS.get(view + '/*'.repeat(args.length));
  try {
    return draw ? draw(args, query) : message('There is no such page', 'Search finds jobs, tasks and nodes.');
  } catch (error) {
    reportError(error);
    return message('This view cannot be drawn', `This is a bug in covey: ${error}`, 'covey why');
  }
}

function drawPage() {
  const address = route();
  const summary = session.user && !session.ended ? live(SUMMARY) : { error: sessionError };
  patch(document.getElementById('app'), frame(address, summary, body(address, summary.data)));
  labelTab(address, summary);
  if (session.ended) closeDialog();
  drawDialog();
}

async function connect() {
  sessionError = await openSession().then(() => null, error => error);
  if (sessionError) setTimeout(connect, RETRY_INTERVAL_MS);
  else joinStream(receive);
  redraw();
}

addEventListener('hashchange', ({ oldURL, newURL }) => {
  if (codeInAddress()) location.reload();
  if (oldURL.split('?')[0] !== newURL.split('?')[0]) scrollTo(0, 0);
  redraw();
});
document.addEventListener('visibilitychange', redraw);
setInterval(redraw, REDRAW_INTERVAL_MS);
connect();
listenToKeys();
startRendering(drawPage);
