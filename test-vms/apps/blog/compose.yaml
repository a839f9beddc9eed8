services:
  db:
    image: mariadb:10.11
    restart: always
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD_FILE: /run/secrets/db_password
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
    secrets: [db_password]
    volumes:
      - db:/var/lib/mysql
    networks: [back]
    healthcheck:
      test: [CMD, mariadb-admin, ping, -h, 127.0.0.1]
      interval: 3s
      start_period: 1m

  wordpress:
    image: wordpress:6-fpm
    restart: always
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
      WORDPRESS_CONFIG_EXTRA: define('WP_HTTP_BLOCK_EXTERNAL', true);
    secrets: [db_password]
    volumes:
      - html:/var/www/html
    networks: [front, back]
    depends_on:
      db: { condition: service_healthy }

  nginx:
    image: nginx:1
    restart: always
    ports:
      - "8080:80"
    volumes:
      - html:/var/www/html:ro
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
    networks: [front]
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, SETGID, SETUID, NET_BIND_SERVICE]
    depends_on: [wordpress]

networks:
  front:
  back:
    internal: true

secrets:
  db_password:
    file: db_password.txt

volumes:
  db:
  html:
