INSERT INTO shop VALUES (:'company');
INSERT INTO products (name, cents) VALUES ('Gift card', 2500);
