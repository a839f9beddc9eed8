// The text in the editor, with its preview. A changed text outlasts other views and a reload of the tab.
import { redraw } from '../lib/render.js';
import { UNREACHABLE, api, get, request, session } from './api.js';
import { invalidate } from './store.js';

/** The cell may have to ask registries about each image. */
const TIMEOUT_MS = 300_000;

export class Draft {
  /** Null until the definition has loaded. */
  text = null;
  /** The versions of the jobs on which the text is based, or the `storedFile` with its path and release. */
  read = {};
  preview = null;
  error = null;
  /** The current definition, if somebody else has changed it. */
  theirs = null;
  busy = false;

  /** `kind` is `job` or `stack`. A new deployment has no kind, owner or name. */
  constructor(kind, owner, name) {
    this.source = kind && api(['editor', `${kind}s`, owner, name]);
    this.scope = { owner, stack: kind === 'stack' ? name : undefined };
    this.stack = kind === 'stack' && ['stacks', owner, name];
    this.storageKey = `draft ${session.user} ${this.source ?? 'new'}`;
    const saved = sessionStorage.getItem(this.storageKey);
    this.isChanged = Boolean(saved);
    if (saved) Object.assign(this, JSON.parse(saved));
    else this.discard();
  }

  /** Set if the text is the main Compose file of a stack. The cell releases it without a preview. */
  get storedFile() {
    return this.read.storedFile;
  }

  get canBeApplied() {
    return !this.busy && (this.storedFile ? this.isChanged : this.preview?.errors.length === 0);
  }

  /** Returns the current `text`, and what it was `read` from. */
  async load() {
    const stored = this.stack && (await get(api([...this.stack, 'source'])));
    if (!stored || stored.files.length === 0) return get(this.source);
    const [{ path, text }] = stored.files;
    return { text, read: { storedFile: { path, release: stored.read } } };
  }

  async attempt(step) {
    if (this.busy) return null;
    Object.assign(this, { busy: true, error: null });
    redraw();
    try {
      return await step();
    } catch (error) {
      this.theirs = error.code === 'conflict' ? await this.newerDefinition() : null;
      Object.assign(this, { error, preview: null });
      return null;
    } finally {
      this.busy = false;
      redraw();
    }
  }

  /** Returns null if no job has changed. A port that is taken is a conflict too. */
  async newerDefinition() {
    const removed = error => (error.code === 'not_found' ? { text: '', read: {} } : null);
    const current = this.source && (await this.load().catch(removed));
    return current && JSON.stringify(current.read) !== JSON.stringify(this.read) ? current : null;
  }

  async send(segments, body) {
    const response = await request(api(segments), {
      method: 'POST',
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    return response.json().catch(() => Promise.reject(UNREACHABLE));
  }

  edit(text) {
    Object.assign(this, { text, isChanged: true });
    // Errors stay visible while the user fixes them.
    if (!this.preview?.errors.length) this.preview = null;
    try {
      sessionStorage.setItem(this.storageKey, JSON.stringify({ text, read: this.read }));
    } catch {
      // The storage is full. An older text must not come back in place of this one.
      sessionStorage.removeItem(this.storageKey);
    }
    redraw();
  }

  discard() {
    return this.attempt(async () => {
      const { text, read } = this.source ? await this.load() : { text: '', read: {} };
      Object.assign(this, { text, read, preview: null, theirs: null, isChanged: false });
      sessionStorage.removeItem(this.storageKey);
    });
  }

  check() {
    return this.attempt(async () => {
      const { text, read } = this;
      const preview = this.storedFile ? null : await this.send(['editor', 'preview'], { ...this.scope, text, read });
      this.preview = text === this.text ? preview : null;
      this.theirs = null;
    });
  }

  /** Accepts that the text replaces the other person's version, and previews that. */
  rebase() {
    this.read = this.theirs.read;
    this.edit(this.text);
    return this.check();
  }

  /** Returns the submitted jobs, or null after an error. */
  apply() {
    return this.attempt(async () => {
      const { text, storedFile } = this;
      const submitted = await (storedFile
        ? this.send([...this.stack, 'change'], { files: { [storedFile.path]: text }, read: storedFile.release })
        : this.send(['editor', 'apply'], { ...this.scope, text, read: this.preview.read }));
      sessionStorage.removeItem(this.storageKey);
      invalidate();
      return submitted;
    });
  }
}
