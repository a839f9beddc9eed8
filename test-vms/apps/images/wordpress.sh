#!/bin/sh
# Like the official image, this copies WordPress into the volume. PHP's workers read the secret as www-data.
set -eu
if [ ! -e wp-config.php ]; then
  cp -r /usr/src/wordpress/. .
  cat >wp-config.php <<'PHP'
<?php
foreach (['DB_HOST', 'DB_NAME', 'DB_USER'] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
define('DB_PASSWORD', trim(file_get_contents(getenv('WORDPRESS_DB_PASSWORD_FILE'))));
$table_prefix = 'wp_';
eval(getenv('WORDPRESS_CONFIG_EXTRA'));
require_once ABSPATH . 'wp-settings.php';
PHP
  chown -R www-data: .
fi
exec "$@"
