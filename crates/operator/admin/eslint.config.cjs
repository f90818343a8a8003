// The lints of the dashboard's scripts and of the manual's example, which `cargo xtask lint` runs.

// The repository has no `node_modules`, so the rules come from ESLint's own installation.
const { recommended } = require.main.require('@eslint/js').configs;

// Without its import or declaration, each of these names would silently mean a property of `window`.
const WINDOW_PROPERTIES = 'close closed confirm event focus length name open origin parent self status stop top';

module.exports = [
  recommended,
  {
    rules: {
      // The type check finds unknown names, and knows those of the browser.
      'no-undef': 'off',
      'array-callback-return': 'error',
      eqeqeq: 'error',
      'no-duplicate-imports': 'error',
      'no-restricted-globals': ['error', ...WINDOW_PROPERTIES.split(' ')],
      'no-self-compare': 'error',
      'no-throw-literal': 'error',
      'no-unused-expressions': 'error',
      'no-useless-assignment': 'error',
      'no-var': 'error',
      'prefer-const': 'error',
    },
  },
];
