// Options of the whole cluster, in `datacenter.cfg`.

import { get, put } from './api.js';
import { element, failurePlace, field, showErrors } from './element.js';

/** @returns {import('./main.js').View} */
export function optionsView() {
  const lower = element('input', { type: 'number', min: 100, max: 999999999, placeholder: '100' });
  const upper = element('input', {
    type: 'number',
    min: 100,
    max: 999999999,
    placeholder: '1000000',
  });
  const type = element(
    'select',
    { name: 'migration' },
    element('option', { value: 'secure' }, 'Encrypted, over SSH'),
    element('option', { value: 'insecure' }, 'Not encrypted: faster, only for a trusted network'),
  );
  const networks = element('datalist', { id: 'networks' });
  const network = element('input', { placeholder: 'Network of the cluster', autocomplete: 'off' });
  network.setAttribute('list', networks.id);
  lower.name = 'next-id';
  const saved = element('span', { role: 'status' });
  // Disabled until the current options are known, so that they do not replace what is entered.
  const fields = element(
    'fieldset',
    { disabled: true },
    element('h2', {}, 'IDs of new guests'),
    element(
      'div',
      { class: 'row' },
      field('From', lower),
      field('Up to, but not including', upper),
    ),
    element('h2', {}, 'Migration'),
    field('Connection', type),
    field('Network', network, [
      'For example ',
      element('code', {}, '10.0.2.0/24'),
      '. Each node uses its address in it.',
    ]),
    networks,
  );
  const save = element('button', { class: 'primary', disabled: true }, 'Save');
  const entered = () => [lower, upper, type, network].map((input) => input.value).join();
  let shown = entered();
  const form = element(
    'form',
    { class: 'panel' },
    element('p', { class: 'hint' }, 'These options matter only if the cluster runs Proxmox VE.'),
    fields,
    failurePlace(),
    element('div', { class: 'actions' }, save, saved),
  );
  get('/pvecm/addresses').then(
    (found) => {
      const names = new Set(
        found.map((/** @type {{network: string | null}} */ it) => it.network).filter(Boolean),
      );
      networks.append(...[...names].map((value) => element('option', { value })));
    },
    () => {},
  );
  get('/cluster/options').then(
    (options) => {
      lower.value = options['next-id']?.lower ?? '';
      upper.value = options['next-id']?.upper ?? '';
      type.value = options.migration?.type ?? 'secure';
      network.value = options.migration?.network ?? '';
      shown = entered();
      fields.disabled = false;
      save.disabled = false;
    },
    (failure) => showErrors(form, failure),
  );
  form.addEventListener('input', () => saved.replaceChildren());
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    const sent = entered();
    const range = list({ lower: lower.value, upper: upper.value });
    const migration = list({
      type: type.value === 'secure' && !network.value ? '' : type.value,
      network: network.value.trim(),
    });
    const values = Object.entries({ 'next-id': range, migration });
    const empty = values.filter(([, value]) => !value).map(([key]) => key);
    const params = Object.fromEntries(values.filter(([, value]) => value));
    // The old spelling would apply again without `migration`.
    params.delete = [...empty, 'migration_unsecure'].join(',');
    try {
      await put('/cluster/options', params);
      shown = sent;
      if (entered() === shown) saved.replaceChildren('Saved');
    } catch (failure) {
      showErrors(form, failure);
    }
  });
  return {
    title: 'Options',
    content: [element('h1', {}, 'Options'), form],
    isChanged: () => entered() !== shown,
  };
}

/**
 * `a=1,b=2` of those that are not empty.
 * @param {Record<string, string>} values
 */
function list(values) {
  const given = Object.entries(values).filter(([, value]) => value);
  return given.map(([key, value]) => `${key}=${value}`).join(',');
}
