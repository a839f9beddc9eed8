// A certified OpenID Connect provider. Its built-in login page accepts any user.
import Provider from 'oidc-provider';

new Provider('http://id.test', {
  clients: [{ client_id: 'wiki', client_secret: 'secret', redirect_uris: ['https://wiki.test/oauth2/callback'] }],
  claims: { email: ['email', 'email_verified'] },
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, email: `${id}@example.org`, email_verified: true }) }),
}).listen(8080);
