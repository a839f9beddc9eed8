// Makes the page see the job `real` under a name that covey would refuse. Requests get the real name back.
(real, shown) => {
  const [send, parse] = [fetch, JSON.parse];
  const inQuery = String(new URLSearchParams({ '': shown })).slice(1);
  const toReal = path => path.replaceAll(encodeURIComponent(shown), real).replaceAll(inQuery, real);
  const askedAs = new Map();
  window.fetch = (path, options) => {
    if (!path.startsWith('/v1/stream?')) return send(toReal(path), options);
    const paths = new URL(path, location).searchParams.getAll('of');
    for (const one of paths) askedAs.set(toReal(one), one);
    return send(`/v1/stream?${new URLSearchParams(paths.map(one => ['of', toReal(one)]))}`, options);
  };
  JSON.parse = text => parse(text, (key, value) => {
    if (key === 'of') return askedAs.get(value);
    return typeof value === 'string' && key !== 'id' ? value.replaceAll(real, shown) : value;
  });
  Response.prototype.json = async function () {
    return JSON.parse(await this.text());
  };
}
