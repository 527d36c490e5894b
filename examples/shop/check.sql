SELECT count(*) = 1 FROM shop;
SELECT has_table_privilege('web', 'orders', 'INSERT');
