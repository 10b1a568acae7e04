// Does in a browser what an administrator does on the page. Arguments: the part to run, and the
// addresses of the nodes. Environment: PLAYWRIGHT, PASSWORD, PICTURES for those of the manual, and
// VIEWS for a directory that gets one of each view, at both sizes.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { appendFileSync, writeFileSync } from 'node:fs';

const { PLAYWRIGHT = '', PASSWORD = '', PICTURES, VIEWS } = process.env;
const { chromium } = await import(PLAYWRIGHT);
const [part, ...addresses] = process.argv.slice(2);

const browser = await chromium.launch({
  executablePath: '/usr/bin/chromium',
  args: [
    '--disable-background-networking',
    '--disable-component-update',
    '--disable-quic',
    '--disable-sync',
    '--no-first-run',
  ],
});
const context = await browser.newContext({ viewport: { width: 960, height: 640 } });
context.setDefaultTimeout(60_000);

/** Opens the page of a node; accepts its certificate, as the cluster's CA is unknown here. */
async function open(page, address) {
  await page.goto(`https://${address}:8006/`).catch(() => {});
  await accept(page);
}

async function accept(page) {
  const details = page.locator('#details-button');
  const password = page.getByLabel('Password', { exact: true });
  await details.or(password).first().waitFor();
  // A node that has joined may get its new certificate in between.
  while (await details.isVisible()) {
    await details.click();
    await page.locator('#proceed-link').click();
    await page.locator('#proceed-link').waitFor({ state: 'hidden' });
    await details.or(password).first().waitFor();
  }
  await password.fill(PASSWORD);
  await page.getByRole('button', { name: 'Log in' }).click();
}

/** Waits for a heading, which says in what state the node is. */
async function heading(page, name) {
  await page.getByRole('heading', { name }).waitFor();
  console.log(`${(performance.now() / 1000).toFixed(1)} s: ${name}`);
}

async function button(page, name) {
  await page.getByRole('button', { name, exact: true }).click();
}

async function newPage() {
  const page = await context.newPage();
  page.on('pageerror', (error) => {
    console.error(error.stack);
    process.exitCode = 1;
  });
  page.on('requestfailed', (it) => console.log(`${it.url()}: ${it.failure()?.errorText}`));
  return page;
}

/**
 * Answers the page's calls of an API path; returns a function that ends this. Not with
 * `route.fulfill`: Chromium takes that for a valid certificate, and forgets the one it has accepted.
 */
async function pretend(page, path, json) {
  const real = await page.evaluateHandle(() => window.fetch.bind(window));
  await real.evaluate(
    (real, [path, json]) => {
      window.fetch = async (url, options) =>
        url.split('?')[0].endsWith(path) ? Response.json(json) : real(url, options);
    },
    [path, json],
  );
  return () =>
    real.evaluate((real) => {
      window.fetch = real;
    });
}

/** Creates a cluster on the first node; the others join, with a password and with a token. */
async function create([first, second, third]) {
  const member = await newPage();
  await open(member, first);
  await heading(member, 'n1 is not in a cluster');
  await fitsPhone(member, 'standalone');
  await member.getByRole('link', { name: 'Create a cluster' }).click();
  await member.getByLabel('Name').fill('lab');
  await member.getByLabel('Link 0').selectOption(first);
  await fitsPhone(member, 'create');
  await button(member, 'Create cluster');
  await heading(member, 'lab was created');
  await fitsPhone(member, 'task');
  await button(member, 'Continue');
  await member.getByRole('link', { name: 'Add a node' }).click();
  const information = await member.getByLabel('Join information').inputValue();
  await button(member, 'Create token');
  const token = await member.getByLabel('Token', { exact: true }).inputValue();
  await fitsPhone(member, 'add');

  await join(second, 'n2', information, async (page) => {
    const password = page.getByLabel('Password of root');
    await password.fill('mistyped');
    await fitsPhone(page, 'join');
    // Fails at once, as there is no such task.
    const restore = await pretend(page, '/config/join', { data: 'UPID:n2' });
    await button(page, 'Join lab');
    await heading(page, 'Joining lab failed');
    await restore();
    await button(page, 'Back');
    await password.fill(PASSWORD);
    // This changes nothing, so the password must remain.
    await page.getByLabel('Join information').press('Space');
    await button(page, 'Join lab');
  });
  await join(third, 'n3', token, async (page) => {
    await page.getByLabel('Link 0').selectOption(third);
    await page.getByLabel('Let root log in').check();
    await page.getByLabel('Replace files').check();
    await button(page, 'Join cluster');
  });
  await member.getByRole('link', { name: 'Overview' }).click();
  await heading(member, 'All 3 nodes of lab online');
  await member.getByText('checks passed').waitFor();
  await fitsPhone(member, 'overview');
  await pictures(member);
  await notes(member);
  await edit(member);
}

/** Fails if a view does not fit a phone: too wide, a third row in the header, or a broken word. */
async function fitsPhone(page, name) {
  const usual = page.viewportSize();
  if (VIEWS) await page.screenshot({ path: `${VIEWS}/${name}-wide.png`, fullPage: true });
  await page.setViewportSize({ width: 360, height: 640 });
  const faults = await page.evaluate(() => {
    const found = [];
    const width = document.documentElement.scrollWidth;
    if (width > 360) found.push(`${width} pixels wide`);
    const [leave, sections] = ['.top > button', '.top nav'].map((it) =>
      document.querySelector(it)?.getBoundingClientRect(),
    );
    if (leave && leave.bottom > sections.top + 1) found.push('Log out is not in the first row');
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
      const text = texts.currentNode;
      for (const { 0: word, index } of text.data.matchAll(/(?<!\S)[a-z]{2,12}(?![^\s,.])/gi)) {
        const range = new Range();
        range.setStart(text, index);
        range.setEnd(text, index + word.length);
        const lines = new Set([...range.getClientRects()].map(({ top }) => top));
        if (lines.size > 1) found.push(`'${word}' is broken`);
      }
    }
    return found;
  });
  if (VIEWS) {
    await page.setViewportSize({ width: 390, height: 700 });
    await page.screenshot({ path: `${VIEWS}/${name}-phone.png`, fullPage: true });
  }
  if (faults.length > 0) throw new Error(`${name}: ${faults}`);
  await page.setViewportSize(usual);
}

/** The verdict becomes the heading. */
async function notes(page) {
  const problems = [
    { kind: 'replication', node: 'n1', what: 'what', advice: [{ text: 'remedy' }] },
  ];
  const verdict = { level: 'warn', title: '1 open conflict', sentence: 'lab: 1 open conflict' };
  // Only the browser has accepted the certificate.
  const json = await page.evaluate(async () => (await fetch('/api2/json/pvecm/status')).json());
  Object.assign(json.data.health, verdict, { problems });
  for (const node of json.data.nodes) node.name += 'x'.repeat(60);
  const other = json.data.nodes.find(({ local }) => !local);
  json.data.words.links = [`link 0 to ${other.name} (node ${other.node_id}) at ::1 is slow`];
  const restore = await pretend(page, '/pvecm/status', json);
  await heading(page, 'lab: 1 open conflict');
  await page.getByText('what; remedy').waitFor();
  await page.locator('.nodes .badge.warn').getByText('poor').waitFor();
  await fitsPhone(page, 'warnings');
  await restore();
  await heading(page, 'All 3 nodes of lab online');
}

/** Sets options, and edits their file in two tabs at once. */
async function edit(page) {
  const first = page.getByLabel('From');
  const read = async (route) => {
    // Entered before the current options are known, it would be lost.
    await first.waitFor();
    if (await first.isEnabled()) throw new Error('options can be entered before they are read');
    await route.continue();
  };
  const file = '/etc/pve/datacenter.cfg';
  writeFileSync(file, 'later: a\nnext-id: lower=1000,unique=1,later=b\n');
  await page.route('**/cluster/options*', read, { times: 1 });
  await page.getByRole('link', { name: 'Options' }).click();
  const save = async (label, value, params) => {
    await page.getByLabel(label, { exact: true }).fill(value);
    const request = page.waitForRequest((it) => it.method() === 'PUT');
    await button(page, 'Save');
    assert.deepEqual((await request).postDataJSON(), params);
    await page.getByText('Saved').waitFor();
  };
  await save('From', '200', { 'next-id.lower': '200' });
  // The form does not know of this change, and must not undo it.
  appendFileSync(file, 'migration: insecure\n');
  const network = '10.0.2.0/24';
  await save('Network', network, { 'migration.network': network, delete: 'migration_unsecure' });
  await save('Network', '', { delete: 'migration.network' });
  await fitsPhone(page, 'options');
  await page.getByRole('link', { name: 'Files' }).click();
  await page.getByRole('link', { name: 'datacenter.cfg' }).click();
  const text = page.getByRole('textbox', { name: 'datacenter.cfg' });
  const opened = await text.inputValue();
  const sent = [];
  page.on('request', (request) => request.method() === 'PUT' && sent.push(request.url()));

  const other = await newPage();
  await other.goto(page.url());
  await other.getByRole('textbox').fill(`${opened}keyboard: de\n`);
  await button(other, 'Save');
  await other.getByText('Saved').waitFor();
  await other.close();

  await text.fill(`${opened}language: de\n`);
  await page.getByRole('button', { name: 'Save' }).dblclick();
  await page.getByText('has changed since you opened it').waitFor();
  await page.getByRole('insertion').getByText('keyboard: de').waitFor();
  await text.fill(`${opened}keyboard: de\nlanguage: de\n`);
  // The text remains when the login expires.
  const cookies = await context.cookies();
  if (cookies.some((it) => it.expires !== -1)) throw new Error('the login outlasts the browser');
  await context.clearCookies();
  await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
  await accept(page);
  await button(page, 'Save');
  await page.getByText('Saved').waitFor();
  if (sent.length !== 2) throw new Error(`not saved once each: ${sent}`);
  await undo(page);
}

/** A file is created, changed, renamed and deleted, and comes back from the history. */
async function undo(page) {
  const answer = (name) => page.getByRole('dialog').getByRole('button', { name }).click();
  const api = (method, params) =>
    page.evaluate(
      async ([method, params]) => (await import('./api.js'))[method]('/pvecm/files', params),
      [method, params],
    );
  await page.evaluate(async (path) => {
    await (await import('./api.js')).post('/pvecm/files', { path });
    location.hash = '#/files/50%';
  }, 'x'.repeat(100));
  await heading(page, '50%');
  await page.getByRole('link', { name: 'Files' }).click();
  await page.getByRole('link', { name: 'xxxx' }).waitFor();
  await fitsPhone(page, 'files');
  await button(page, 'New file');
  await page.getByLabel('Name').fill('draft');
  await page.getByLabel('Name').press('Enter');
  await page.getByRole('textbox', { name: 'draft' }).waitFor();
  const mixed = 'a\r\nb\nc\r\nd\re\r\n';
  const { digest } = await api('get', { path: 'draft' });
  await api('put', { path: 'draft', content: mixed, digest });
  await button(page, 'Rename');
  await page.getByLabel('Path in /etc/pve').fill('notes');
  await answer('Rename');
  await page.getByRole('textbox', { name: 'notes' }).fill('new\na\nb\nC\nd\ne\n');
  await button(page, 'Save');
  await page.getByText('Saved').waitFor();
  const expect = async (wanted) => {
    const { content } = await api('get', { path: 'notes' });
    if (content !== wanted) throw new Error(`notes has ${JSON.stringify(content)}`);
  };
  await expect('new\r\na\r\nb\nC\r\nd\re\r\n');
  await button(page, 'Delete');
  await answer('Delete');
  await page.getByRole('link', { name: 'Recent changes' }).click();
  const removal = page.getByRole('row').filter({ hasText: /^notesremoved/ });
  await removal.getByText('root@pam on n1').waitFor();
  await removal.getByRole('link').click();
  await heading(page, 'History of notes');
  await page
    .getByRole('button', { name: /^Restore version/ })
    .last()
    .click();
  await answer('Restore');
  await page.getByText('Restored version').waitFor();
  await expect(mixed);
  await page
    .getByRole('button', { name: /^Compare version/ })
    .first()
    .click();
  await page.getByRole('deletion').getByText('new').waitFor();
  const [version] = /\d+/.exec(await page.getByRole('heading', { name: /^Version/ }).innerText());
  await page.getByRole('cell', { name: version, exact: true }).waitFor();
  await fitsPhone(page, 'versions');
}

/** Resolves conflicts, brings a removed directory back, and reads the services and the log. */
async function recover([address]) {
  const page = await newPage();
  const link = (name) => page.getByRole('link', { name, exact: true }).click();
  const confirm = async (name) => {
    await button(page, name);
    await page.getByRole('dialog').getByRole('button', { name }).click();
  };
  const api = (method, path, params) =>
    page.evaluate(
      async ([method, path, params]) =>
        (await import('./api.js'))[method](path, params).catch(({ status }) => status),
      [method, path, params],
    );
  await open(page, address);
  await heading(page, 'The service nginx is blocked on n2');
  await page.getByText('6 open conflicts').first().waitFor();
  await link('Compare and resolve');
  await page.getByText('Secret: run').waitFor();
  await fitsPhone(page, 'conflicts');
  const conflicts = await api('get', '/pvecm/conflicts');
  const { id } = conflicts.find(({ secret }) => secret);
  const moved = conflicts.find(({ path }) => path === 'vpn');
  for (const refused of [
    await api('get', `/pvecm/conflicts/${id}`),
    await api('get', `/pvecm/conflicts/${moved.id}`),
    await api('post', `/pvecm/conflicts/${id}`, { side: 'offline', digest: '0' }),
  ]) {
    if (refused !== 403)
      throw new Error(`the conflict of a secret gives ${JSON.stringify(refused)}`);
  }

  await link('Compare nodes/n9/pve-ssl.pem');
  await confirm('Take the offline version');
  await page.getByText('the cluster maintains this file').waitFor();
  await confirm('Keep the cluster’s version');
  await page.getByText('Resolved').waitFor();

  await link('Compare settings');
  const proposal = page.getByRole('region', { name: 'Proposed merge' });
  await proposal.getByRole('insertion').getByText('b: 3').waitFor();
  await fitsPhone(page, 'merge');
  await confirm('Merge both versions');
  await page.getByText('merged both sides').waitFor();

  await link('Compare issue');
  await page.getByRole('deletion').getByText('cluster', { exact: true }).waitFor();
  if (await proposal.count()) throw new Error('edits of the same line are offered for a merge');
  const { digest } = await api('get', '/pvecm/files', { path: 'issue' });
  await api('put', '/pvecm/files', { path: 'issue', content: 'later\n', digest });
  await confirm('Take the offline version');
  await page.getByText('has changed since you compared it').waitFor();
  await page.getByRole('deletion').getByText('later', { exact: true }).waitFor();
  await fitsPhone(page, 'conflict');
  await confirm('Keep the cluster’s version');
  await page.getByText('Resolved').waitFor();

  await link('Files');
  await link('motd');
  await page.getByText('This file has a conflict').waitFor();
  await fitsPhone(page, 'editor');
  await link('Compare and resolve');
  await page.getByRole('insertion').getByText('offline', { exact: true }).waitFor();
  await confirm('Take the offline version');
  await page.getByText('Resolved').waitFor();

  await link('History');
  await page.getByRole('button', { name: 'Restore directory' }).waitFor();
  await fitsPhone(page, 'history');
  await button(page, 'Restore directory site/');
  await page.getByRole('dialog').getByText('site/sub/b').waitFor();
  await fitsPhone(page, 'preview');
  await page.getByRole('dialog').getByRole('button', { name: 'Restore' }).click();
  await page.getByText('Restored site').waitFor();
  const again = await api('get', '/pvecm/undelete', { path: 'site' });
  if (again !== 409) throw new Error(`a directory that exists gives ${JSON.stringify(again)}`);

  await link('Services');
  await page.getByRole('row', { name: /n1 Not shared/ }).waitFor();
  await page
    .getByRole('row', { name: /n2 Blocked Earlier .*cluster There is no unit <b>/ })
    .waitFor();
  await fitsPhone(page, 'services');
  const pointer = await api('get', '/pvecm/files', { path: 'nginx' });
  const removal = await api('remove', '/pvecm/files', { path: 'nginx' });
  if (pointer.editable || removal !== 400) throw new Error('the page can change a pointer');
  await link('Deploys of nginx');
  await button(page, 'Changes of deploy 2');
  await page.getByText('create second').waitFor();
  await fitsPhone(page, 'deploys');
  await button(page, 'Return to deploy 1');
  await page.getByRole('dialog').getByText('delete second').waitFor();
  await page.getByRole('dialog').getByRole('button', { name: 'Deploy' }).click();
  await page.getByRole('row', { name: /^3 Rolling out Current. Has the files of 1/ }).waitFor();

  await link('Log');
  await page.getByText('starting cluster log').first().waitFor();
  await fitsPhone(page, 'log');
}

async function join(address, name, invitation, confirm) {
  const page = await newPage();
  await open(page, address);
  await page.getByRole('link', { name: 'Join a cluster' }).click();
  await page.getByLabel('Join information or one-time token').fill(invitation);
  await confirm(page);
  await heading(page, `${name} has joined`);
  if (await page.getByText('Standalone').isVisible()) throw new Error('the state is outdated');
  await button(page, 'Log in again');
  await accept(page);
  await heading(page, 'nodes of lab online');
  await page.close();
}

async function isolated([own]) {
  const page = await newPage();
  // The page recovers from a file that does not arrive.
  await page.route('**/state.js', (route) => route.abort(), { times: 1 });
  await open(page, own);
  await heading(page, 'n3 is isolated and read-only');
  await page.getByRole('status').getByText('Isolated').waitFor();
  const fix = page.locator('code', { hasText: /^sed / });
  await fix.click();
  execFileSync('sh', ['-c', await page.evaluate(() => String(getSelection()))]);
  await fitsPhone(page, 'isolated');
}

async function remove([member]) {
  const page = await newPage();
  await open(page, member);
  await heading(page, 'lab continues without n3');
  execFileSync('pvecm', ['node', 'mark', 'n3', 'sleeps']);
  await heading(page, 'lab is healthy while n3 sleeps: no vote to spare');
  await page.getByRole('row', { name: 'n3' }).getByText('Asleep').waitFor();
  if (await page.locator('.badge.fail').count()) throw new Error('a node that sleeps is blamed');
  await fitsPhone(page, 'asleep');
  await button(page, 'Remove n3');
  await page.getByRole('dialog').getByRole('checkbox').press('Enter');
  await button(page, 'Remove n3');
  await page.getByRole('dialog').getByRole('button', { name: 'Remove n3' }).click();
  await heading(page, 'n3 was removed');
  await button(page, 'Continue');
  await heading(page, 'All 2 nodes of lab online');
  await mistype(page);
  await page.getByRole('link', { name: 'Log', exact: true }).click();
  for (const event of ['added n3 to', 'n3 went offline', 'removed n3 from']) {
    await page.getByText(event).first().waitFor();
  }
  await fitsPhone(page, 'events');
}

/** Edits all addresses to a network that does not exist, and back. */
async function mistype(page) {
  const edit = (script) => execFileSync('sed', ['-i', script, '/etc/pve/corosync.conf']);
  edit('s/10.77.0/10.7.0/');
  await heading(page, 'n1 is at risk: the configuration check fails');
  await page.getByRole('status').getByText('At risk').waitFor();
  for (const list of ['.steps', '.findings']) {
    await page.locator(list).getByText('10.77.0.2 for n2 on link 0 (configured: 10.7').waitFor();
  }
  await fitsPhone(page, 'risk');
  edit('s/10.7.0/10.77.0/');
  await heading(page, 'All 2 nodes of lab online');
}

/** Takes the pictures of the manual. */
async function pictures(page) {
  if (!PICTURES) return;
  for (const colorScheme of ['light', 'dark']) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: `${PICTURES}/page-${colorScheme}.png`, fullPage: true });
  }
}

try {
  await { create, recover, isolated, remove }[part](addresses);
} catch (error) {
  for (const page of context.pages()) {
    console.error(`${page.url()}\n${await page.locator('body').innerText()}\n`);
  }
  throw error;
} finally {
  await browser.close();
}
