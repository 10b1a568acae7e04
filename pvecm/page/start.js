// Loads the page. If one of its files does not arrive, for example because the certificate has just
// changed, only a reload helps: the browser asks about a certificate for nothing but the page itself.

const KEY = 'reloads';
const RELOADS_MAX = 3;

import('./main.js').then(
  () => sessionStorage.removeItem(KEY),
  (failure) => {
    const reloads = Number(sessionStorage.getItem(KEY));
    if (reloads < RELOADS_MAX) {
      sessionStorage.setItem(KEY, `${reloads + 1}`);
      location.reload();
    } else {
      sessionStorage.removeItem(KEY);
      document.body.textContent = `This page could not be loaded; reload it. ${failure}`;
    }
  },
);
