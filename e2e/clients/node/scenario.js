'use strict';
// Runs scenarios one after the other and prints a JSON line for each. A scenario has its own topic and consumer group,
// both named PREFIX-SCENARIO, and must end within LIMIT_MS.

const { Failed, Stage, Unsupported } = require('./stage');
const scenes = require('./scenes');

// A scenario gives up after LIMIT_MS. If it hangs in the library, it is abandoned a little later.
const LIMIT_MS = 120000;
const HUNG_MS = 10000;

async function play(parsed, name) {
  const scene = scenes[name];
  if (!scene) {
    return { outcome: 'failed', reason: 'this program does not know the scenario' };
  }
  const stage = new Stage(parsed, name, LIMIT_MS);
  try {
    return { outcome: 'ok', ...(await scene(stage)) };
  } catch (error) {
    if (error instanceof Unsupported) return { outcome: 'unsupported', reason: error.message };
    if (error instanceof Failed) return { outcome: 'failed', reason: error.message };
    return { outcome: 'failed', reason: `${error.name ?? 'Error'}: ${error.message ?? error}` };
  } finally {
    await stage.close();
  }
}

/** Resolves to true if none failed. */
async function scenario(parsed) {
  let passed = true;
  for (const name of parsed.names) {
    const began = performance.now();
    let timer;
    const hung = new Promise(resolve => {
      const reason = `hangs in the library after ${(LIMIT_MS + HUNG_MS) / 1000} s`;
      timer = setTimeout(() => resolve({ outcome: 'failed', reason }), LIMIT_MS + HUNG_MS);
    });
    const details = await Promise.race([play(parsed, name), hung]);
    clearTimeout(timer);
    const seconds = Math.round((performance.now() - began) / 10) / 100;
    console.log(JSON.stringify({ scenario: name, seconds, ...details }));
    passed = passed && details.outcome !== 'failed';
  }
  return passed;
}

module.exports = { scenario };
