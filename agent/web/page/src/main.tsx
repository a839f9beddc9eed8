// Opens the session, and renders the view that the address names.
// These style sheets come first, so that those of the views can override them.
import './css/frame.css';
import './css/parts.css';
import './css/forms.css';
import './css/narrow.css';
import { render } from 'preact';
import { useEffect, useLayoutEffect } from 'preact/hooks';
import { sessionState, startSession } from './api/session';
import { useHasSummary } from './api/store';
import { signInCode } from './lib/address';
import { isUtc } from './lib/clock';
import { useObserved } from './lib/observable';
import { CurrentView } from './routes';
import { Placeholder } from './ui';
import { Dialogs, closeDialogs } from './ui/dialog';
import { Frame } from './ui/frame';
import { applyTheme, listenToKeys, prepareSearch } from './ui/keys';
import { Question } from './ui/question';
import { SessionEnded, SignIn } from './ui/sign-in';
import { listenToRows } from './ui/table';

function SignedIn() {
  // The whole view shows times in the new zone.
  useObserved(isUtc);
  useObserved(sessionState);
  useLayoutEffect(listenToKeys, []);
  useEffect(prepareSearch, []);
  useLayoutEffect(() => closeDialogs, []);
  return (
    <>
      <CurrentView />
      <Dialogs />
      <Question />
    </>
  );
}

function Content() {
  const { phase } = useObserved(sessionState);
  const code = useObserved(signInCode);
  const hasSummary = useHasSummary();
  if (phase === 'opening') return <Placeholder />;
  const signIn = code && <SignIn key={code} code={code} isSignedIn={phase === 'open'} />;
  if (phase === 'ended') return signIn || <SessionEnded />;
  return (
    <>
      {hasSummary ? <SignedIn /> : <Placeholder />}
      {signIn}
    </>
  );
}

applyTheme();
listenToRows();
startSession();
const root = document.getElementById('app') ?? document.body;
root.replaceChildren();
render(
  <Frame>
    <Content />
  </Frame>,
  root,
);
