// Sets a secret. The value stays in the dialog's memory: it must never reach a draft or the browser's storage.
import { useState } from 'preact/hooks';
import { isAdmin, mayChange, post, usePolled, useSession } from '../api';
import { plural } from '../lib/format';
import { nameOf } from '../lib/names';
import { Button, Field, FormDialog, Select, TextArea, TextInput, openDialog, toast } from '../ui';

const MAX_BYTES = 2 ** 20;
const SOURCES = [
  ['text', 'Text'],
  ['file', 'A file'],
] as const;

interface SecretProps {
  owner: string;
  /** Without it, the user enters the name. */
  name?: string;
}

async function base64Of(value: Blob): Promise<string> {
  if (value.size > MAX_BYTES)
    throw new Error('the value is larger than 1 MiB, which is the limit of a secret');
  const bytes = new Uint8Array(await value.arrayBuffer());
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

function ValueInput({ onChange }: { onChange: (value: Blob | undefined) => void }) {
  const [source, setSource] = useState<'text' | 'file'>('text');
  const [text, setText] = useState('');

  function changeText(typed: string) {
    setText(typed);
    onChange(typed ? new Blob([typed]) : undefined);
  }

  function changeSource(chosen: typeof source) {
    setSource(chosen);
    onChange(chosen === 'text' && text ? new Blob([text]) : undefined);
  }

  return (
    <>
      <Select label="Source" options={SOURCES} value={source} onChange={changeSource} />
      {source === 'text' ? (
        <TextArea
          label="Value"
          hint="It is stored exactly as entered, and is never shown again."
          rows={3}
          value={text}
          onChange={changeText}
        />
      ) : (
        <Field label="File" hint="Up to 1 MiB. Its content is never shown again.">
          {(ties) => (
            <input {...ties} type="file" onChange={(event) => onChange(event.currentTarget.files?.[0])} />
          )}
        </Field>
      )}
    </>
  );
}

export function SetSecretDialog(given: SecretProps) {
  const { grants } = useSession();
  const [owner, setOwner] = useState(given.owner);
  const [typedName, setTypedName] = useState('');
  const [value, setValue] = useState<Blob>();
  const { data: secrets, error } = usePolled('/v1/secrets');
  const path = { owner: owner.trim(), name: given.name ?? typedName.trim() };
  const old = secrets?.items.find((secret) => nameOf(secret) === nameOf(path) && !secret.lost);
  // Whoever overwrites a value types the secret's name, in one field or the other.
  const needsConfirmation = given.name !== undefined && (old !== undefined || error !== undefined);
  const isConfirmed = !needsConfirmation || typedName.trim() === path.name;
  const hasOtherOwners = isAdmin() || grants.some((right) => /^(jobs:|admin\.jobs$)/.test(right));

  async function set() {
    if (!value) return;
    const body = { value: await base64Of(value), base64: true };
    const { changed, version } = await post('/v1/secrets/{owner}/{name}', { path, body });
    toast(changed ? `${nameOf(path)} is at version ${version}` : `${nameOf(path)} already has this value`);
  }

  return (
    <FormDialog
      title={given.name ? `Set the secret ${nameOf(path)}` : 'New secret'}
      submit={old ? 'Replace the value' : 'Set the secret'}
      grave={old !== undefined}
      disabled={!value || !path.owner || !path.name || !isConfirmed || !(secrets || error)}
      onSubmit={set}
    >
      {!given.name && <TextInput label="Name" value={typedName} onChange={setTypedName} />}
      {!given.name && hasOtherOwners && (
        <TextInput
          label="Owner"
          hint="The user or team whose jobs can use it."
          value={owner}
          onChange={setOwner}
        />
      )}
      <ValueInput onChange={setValue} />
      {old && (
        <p class="wait" role="status">
          This secret has a value, which cannot be restored once it is replaced.
          {old.jobs.length > 0 &&
            ` The running tasks of ${plural(old.jobs.length, 'job')} get the new value.`}
        </p>
      )}
      {needsConfirmation && (
        <TextInput
          label={
            <>
              Type <code>{path.name}</code> to confirm
            </>
          }
          value={typedName}
          onChange={setTypedName}
        />
      )}
    </FormDialog>
  );
}

export function SetSecretButton({ owner, name, kind }: SecretProps & { kind?: 'main' }) {
  if (!mayChange(owner)) return null;
  return (
    <Button
      kind={kind}
      aria-label={name && `Set value of ${nameOf({ owner, name })}`}
      onClick={() => openDialog(<SetSecretDialog owner={owner} name={name} />)}
    >
      {name ? 'Set value' : 'New secret'}
    </Button>
  );
}
