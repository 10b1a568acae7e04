// Works on files in a browser, while a shell on the same node changes them too. Argument: a link of
// 'pvecm login'. Environment: PLAYWRIGHT, and VIEWS for a directory that gets a picture of each case.

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { after, test } from 'node:test';

const { PLAYWRIGHT = '', VIEWS } = process.env;
const { chromium } = await import(PLAYWRIGHT);
const [link] = process.argv.slice(2);

const browser = await chromium.launch({
  executablePath: '/usr/bin/chromium',
  args: ['--disable-background-networking', '--disable-component-update', '--no-first-run'],
});
const page = await browser.newPage({ viewport: { width: 960, height: 640 } });
page.setDefaultTimeout(60_000);
page.on('pageerror', (error) => {
  console.error(error.stack);
  process.exitCode = 1;
});
await page.goto(link).catch(() => {});
await page.locator('#details-button').click();
await page.locator('#proceed-link').click();
await page.getByRole('heading', { name: /online|only node/ }).waitFor();
after(() => browser.close());

const shell = (command) => execSync(command, { cwd: '/etc/pve', encoding: 'latin1' });
const button = (name) => page.getByRole('button', { name, exact: true });
const answer = (name) => page.getByRole('dialog').getByRole('button', { name }).click();
const picture = (name) => VIEWS && page.screenshot({ path: `${VIEWS}/${name}.png` });

/** Shows a view, even if a case that has failed has left a dialog or unsaved text. */
async function open(view) {
  const accept = (dialog) => dialog.accept();
  page.on('dialog', accept);
  await page.keyboard.press('Escape');
  await page.evaluate(
    (hash) =>
      new Promise((resolve) => {
        addEventListener('hashchange', () => resolve(), { once: true });
        location.hash = hash;
      }),
    `#/${view}`,
  );
  page.off('dialog', accept);
}

async function rename(to) {
  await button('Rename').click();
  await page.getByLabel('Path in /etc/pve').fill(to);
  await answer('Rename');
}

async function save() {
  await button('Save').click();
  await page.getByText('Saved', { exact: true }).waitFor();
}

test("the cluster's own file is only shown", async () => {
  await open('files/authkey.pub');
  assert(!(await page.getByRole('textbox').isEditable()));
  assert.equal(await page.getByRole('main').getByRole('button').count(), 0);
  await picture('own-file');
});

test('a save of corosync.conf asks about nodes, and says why it is refused', async () => {
  const alone = shell('cat corosync.conf');
  shell('pvecm addnode n9 --link0 10.77.0.9 --probation --apiversion 1');
  const both = shell('cat corosync.conf');
  await open('files/corosync.conf');
  const submit = async (text) => {
    await page.getByRole('textbox', { name: 'corosync.conf' }).fill(text);
    await button('Save').click();
  };
  await submit(both.replace('secauth', 'secuath'));
  await page.getByText('would stop encrypting').waitFor();
  // Only the daemon finds this one.
  await submit(both.replace('totem {', 'totem {\n  keyfile: /missing'));
  const failure = await page.getByText("cannot write '/etc/pve/corosync.conf'").innerText();
  assert.match(failure, /line \d+.*\/missing/);
  assert.doesNotMatch(failure, /os error 22/);
  for (const reply of ['Cancel', 'Save']) {
    assert.equal(shell('cat corosync.conf'), both);
    await submit(alone.replace(/config_version: \d+/, 'config_version: 9'));
    await page.getByRole('dialog').getByText('This drops nodes from the cluster: n9.').waitFor();
    await picture('drop-node');
    await answer(reply);
  }
  await page.getByText('Saved', { exact: true }).waitFor();
  assert.doesNotMatch(shell('cat corosync.conf'), /n9/);
});

test('unsaved text follows a rename', async () => {
  shell('echo old >draft');
  await open('files/draft');
  await page.getByRole('textbox', { name: 'draft' }).fill('new\n');
  await rename('final');
  await page.getByRole('heading', { name: 'final' }).waitFor();
  assert.equal(await page.getByRole('textbox', { name: 'final' }).inputValue(), 'new\n');
  assert.equal(shell('cat final'), 'old\n');
  await save();
  assert.equal(shell('cat final && test ! -e draft'), 'new\n');
});

test('text is saved after a shell has moved its file', async () => {
  shell('echo old >moved');
  await open('files/moved');
  await page.getByRole('textbox', { name: 'moved' }).fill('new\n');
  shell('mv moved elsewhere');
  await button('Save').click();
  await page.getByText('was deleted or renamed').waitFor();
  await picture('file-gone');
  shell('test ! -e moved');
  await save();
  assert.equal(shell('cat moved elsewhere'), 'new\nold\n');
});

test('an open history neither misnames nor replaces a later save', async () => {
  shell('echo one >motd && echo two >motd');
  await open('history/motd');
  const compare = page.getByRole('button', { name: /^Compare version/ });
  const restore = page.getByRole('button', { name: /^Restore version/ }).last();
  const notice = page.getByText('has changed since its history was listed');
  await compare.nth(1).waitFor();
  shell('echo three >motd');
  await compare.first().click();
  await notice.waitFor();
  assert.equal(await compare.count(), 3);
  await picture('history-outdated');
  await compare.first().click();
  await page.getByRole('insertion').getByText('three').waitFor();

  await restore.click();
  await page.getByRole('dialog').waitFor();
  shell('echo four >motd');
  await answer('Restore');
  await notice.waitFor();
  assert.equal(shell('cat motd'), 'four\n');
  await restore.click();
  await answer('Restore');
  await page.getByText('Restored version').waitFor();
  assert.equal(shell('cat motd'), 'one\n');
});

test('a file in Latin-1 is renamed, deleted and restored', async () => {
  shell("printf 'caf\\351\\n' >latin");
  await open('files/latin');
  await page.getByText('not a text file').waitFor();
  await picture('not-text');
  await rename('menu');
  await page.getByRole('heading', { name: 'menu' }).waitFor();
  await button('Delete').click();
  await answer('Delete');
  await page.getByRole('link', { name: 'Recent changes' }).waitFor();
  shell('test ! -e menu');
  await open('files/menu');
  await page.getByRole('link', { name: 'Earlier versions' }).click();
  await page.getByRole('button', { name: /^Restore version/ }).click();
  await answer('Restore');
  await page.getByText('Restored version').waitFor();
  assert.equal(shell('cat menu'), 'caf\u00e9\n');
});

test('a directory with only a dot file is listed, emptied and restored', async () => {
  shell('mkdir site && echo user >site/.htpasswd');
  await open('files/site');
  await page.getByRole('link', { name: '.htpasswd' }).click();
  await page.getByRole('textbox').waitFor();
  await button('Delete').click();
  await answer('Delete');
  await page.getByText('This directory is empty').waitFor();
  await button('Delete').click();
  await answer('Delete');
  await page.getByRole('link', { name: 'corosync.conf' }).waitFor();
  await open('history');
  await button('Restore directory site/').click();
  await answer('Restore');
  await page.getByText('Restored site').waitFor();
  assert.equal(shell('cat site/.htpasswd'), 'user\n');
});

test('a name that is not UTF-8 is counted', async () => {
  shell('mkdir odd && touch "odd/$(printf \'\\351\')"');
  await open('files/odd');
  await page.getByText('1 name is not UTF-8').waitFor();
  assert.equal(await page.getByText('This directory is empty').count(), 0);
  await picture('odd-name');
});

test('the old name of a secret has no versions to show', async () => {
  shell('echo hush >token && echo hushed >token && mv token priv/');
  await open('history/token');
  await page.getByText('moved to a secret').waitFor();
  assert.equal(await page.getByRole('main').getByRole('button').count(), 0);
  await picture('moved-secret');
});
