// Links and tokens, which are shown only once.
import type { ComponentChildren } from 'preact';
import { useMemo } from 'preact/hooks';
import type { Schema } from '../../api';
import { Command, openDialog, useCloseDialog } from '../../ui';
import '../../css/people.css';

const LOOPBACK = ['127.0.0.1', '[::1]', 'localhost'];

function randomSecret(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

/** Adds the secret to the request for a token. A retry keeps the secret, so that it creates no second token. */
export function useWithSecret<Body extends object>(body: Body): Body & { secret: string } {
  return { ...body, secret: useMemo(randomSecret, [JSON.stringify(body)]) };
}

/** Returns the function that replaces the enclosing dialog, so that the focus later returns to its opener. */
export function useNextDialog(): (content: ComponentChildren) => void {
  const close = useCloseDialog();
  return (content) => {
    close();
    openDialog(content);
  };
}

export function SignInLink({ link, code }: Pick<Schema<'NewLink'>, 'link' | 'code'>) {
  const ownLink = LOOPBACK.includes(location.hostname) ? null : `${location.origin}/#signin=${code}`;
  const address = link ?? ownLink;
  if (!address) {
    return (
      <>
        <p>There is no link, because the cell does not serve this page. An admin can turn it on:</p>
        <Command text="covey ui --domain covey.example.com" />
      </>
    );
  }
  return (
    <>
      <p>This link works once within a day, and signs a browser in for 30 days:</p>
      <Command text={address} label="the link" plain />
    </>
  );
}
