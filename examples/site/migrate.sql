-- This runs again whenever the file or a secret changes, so each statement can be repeated.
\getenv name APP_USER
\getenv password APP_PASSWORD
SELECT format('CREATE USER %I IN ROLE pg_read_all_data, pg_write_all_data', :'name')
WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = :'name') \gexec
ALTER USER :"name" PASSWORD :'password';

CREATE TABLE IF NOT EXISTS notes (note text);
