// The form that lets a stack follow a git branch.
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { type Schema, currentUser, post, refusalOf, usePolled } from '../../api';
import { link, navigate } from '../../lib/address';
import { duration, sentence } from '../../lib/format';
import { Checkbox, ConfirmByName, Form, Select, TextInput, openDialog, toast } from '../../ui';
import { type StackName, pathTo } from './stack';
import '../../css/stack.css';

type Following = Schema<'Following'>;

const INTERVALS_MS = [10_000, 60_000, 300_000, 3_600_000];
const DOMAIN_RIGHT = 'domain:';

function fieldsOf(following?: Following | null) {
  const source = following?.source;
  const rights = following?.rights ?? [];
  const served = rights.find((right) => right.startsWith(DOMAIN_RIGHT))?.slice(DOMAIN_RIGHT.length);
  const domain = source?.previews?.domain ?? served ?? '';
  return {
    name: '',
    url: source?.url ?? '',
    branch: source?.branch ?? '',
    domain,
    files: source?.files.join(', ') ?? '',
    everyMs: source?.every_ms ?? 60_000,
    rehearse: source?.rehearse ?? false,
    previews: source?.previews?.pattern ?? '',
    grants: rights.filter((right) => right !== DOMAIN_RIGHT + domain).join(', '),
  };
}

type Fields = ReturnType<typeof fieldsOf>;

function listOf(text: string): string[] {
  return text
    .split(',')
    .map((item) => item.trim())
    .filter(Boolean);
}

function bodyOf(fields: Fields) {
  return {
    url: fields.url.trim(),
    branch: fields.branch.trim() || undefined,
    domain: fields.domain.trim() || undefined,
    files: listOf(fields.files),
    every_ms: fields.everyMs,
    rehearse: fields.rehearse,
    previews: fields.previews.trim() || undefined,
    grants: listOf(fields.grants),
  };
}

/** Follows again with the same settings, which tries a failed commit again. */
export function followAgain(stack: StackName, following: Following) {
  const body = bodyOf(fieldsOf(following));
  return post('/v1/stacks/{owner}/{name}/follow', { path: pathTo(stack), body });
}

/** A name for the stack, from the last part of the repository's URL. */
function repositoryName(url: string): string {
  const last = /([^/:]+?)(?:\.git)?\/*$/.exec(url.trim())?.[1] ?? '';
  return last.toLowerCase().replace(/[^a-z0-9]+/g, '-');
}

/** Sends a change. If the agent answers that it would delete previews, this asks the user first. */
async function confirmingDeletion(name: string, send: (deletesPreviews: boolean) => Promise<void>) {
  try {
    await send(false);
  } catch (error) {
    const { message, cause } = refusalOf(error);
    if (cause?.key !== 'delete_previews') throw error;
    openDialog(
      <ConfirmByName name={name} title="Delete previews" submit="Delete and save" onSubmit={() => send(true)}>
        <p>{sentence(message)}</p>
      </ConfirmByName>,
    );
  }
}

interface FollowFormProps {
  /** Without it, the form asks for the name of a new stack. */
  stack?: StackName;
  /** The present settings. */
  following?: Following | null;
  /** Further buttons. */
  buttons?: ComponentChildren;
}

export function FollowForm({ stack, following, buttons }: FollowFormProps) {
  // This is no draft, because the URL may contain a token.
  const [fields, setFields] = useState(() => fieldsOf(following));
  const bind = <Key extends keyof Fields>(key: Key) => ({
    value: fields[key],
    onChange: (value: Fields[Key]) => setFields((before) => ({ ...before, [key]: value })),
  });
  const name = fields.name.trim() || repositoryName(fields.url);
  const path = pathTo(stack ?? { owner: currentUser(), name });
  const intervals = [...new Set([...INTERVALS_MS, fields.everyMs])].sort((a, b) => a - b);
  const isTaken = useIsTaken(stack ? null : path);

  async function follow(deletesPreviews: boolean) {
    const body = { ...bodyOf(fields), delete_previews: deletesPreviews };
    await post('/v1/stacks/{owner}/{name}/follow', { path, body });
    toast(`${path.name} follows the repository`);
    navigate(link.stack(path));
  }

  return (
    <div class="follow-form">
      <Form
        submit={following ? 'Save' : 'Follow the repository'}
        disabled={isTaken}
        buttons={buttons}
        onSubmit={() => confirmingDeletion(path.name, follow)}
      >
        <TextInput
          label="Repository URL"
          hint="For an ssh URL, you get a deploy key to add to the repository. For a private HTTPS repository, write https://USER:TOKEN@HOST/PATH."
          placeholder="git@example.org:team/shop.git"
          required
          {...bind('url')}
        />
        {!stack && (
          <TextInput
            label="Name of the stack"
            hint={isTaken && <span class="bad">You already have a stack named {name}.</span>}
            placeholder={name}
            {...bind('name')}
          />
        )}
        <TextInput label="Branch" placeholder="the default branch" {...bind('branch')} />
        <TextInput
          label="Domain"
          hint="Optional. The stack may serve this domain and the names below it."
          {...bind('domain')}
        />
        <Checkbox
          label="Rehearse each commit"
          hint="Tries the commit on a copy of the stack and its data first."
          {...bind('rehearse')}
        />
        <details>
          <summary>More options</summary>
          <div class="form">
            <TextInput
              label="Compose files"
              hint="Paths in the repository, separated by commas."
              placeholder="compose.yaml"
              {...bind('files')}
            />
            <Select
              label="Check for commits every"
              options={intervals.map((ms) => [ms, duration(ms)] as const)}
              {...bind('everyMs')}
            />
            <TextInput
              label="Branches with a preview"
              hint="Each branch that matches this pattern runs as its own stack, below the domain."
              placeholder="feature/*"
              {...bind('previews')}
            />
            <TextInput
              label="Rights"
              hint="Further rights that the stack's services need, separated by commas."
              {...bind('grants')}
            />
          </div>
        </details>
      </Form>
    </div>
  );
}

/** The route also accepts an existing stack, whose services the first commit would then replace. */
function useIsTaken(stack: StackName | null): boolean {
  const { data } = usePolled('/v1/stacks', stack && {});
  return data?.items.some(({ owner, name }) => owner === stack?.owner && name === stack.name) ?? false;
}
