-- The tables have the columns of the structs in rows.go, and no foreign keys. The fill factors leave room to update a
-- row within its page.

CREATE TABLE warehouse (
    w int PRIMARY KEY, name text, address text, tax bigint, ytd bigint
) WITH (fillfactor = 10);

CREATE TABLE district (
    w int, d int, name text, address text, tax bigint, ytd bigint, next_order int,
    PRIMARY KEY (w, d)
) WITH (fillfactor = 10);

CREATE TABLE customer (
    w int, d int, id int, first text COLLATE "C", middle text, last text COLLATE "C", address text, phone text, since bigint,
    credit text, credit_limit bigint, discount bigint, balance bigint, ytd bigint, payments int, deliveries int, data text,
    PRIMARY KEY (w, d, id)
) WITH (fillfactor = 85);
CREATE INDEX ON customer (w, d, last, first);

CREATE TABLE history (
    customer_w int, customer_d int, customer int, w int, d int, date bigint, amount bigint, data text
);

CREATE TABLE orders (
    w int, d int, id int, customer int, entered bigint, carrier int, line_count int, all_local bool,
    PRIMARY KEY (w, d, id)
) WITH (fillfactor = 85);
CREATE INDEX ON orders (w, d, customer, id);

CREATE TABLE new_order (
    w int, d int, id int,
    PRIMARY KEY (w, d, id)
);

CREATE TABLE order_line (
    w int, d int, order_id int, item int, supplier int, quantity int, amount bigint, delivered bigint, dist text, number int,
    PRIMARY KEY (w, d, order_id, number)
) WITH (fillfactor = 85);

CREATE TABLE stock (
    w int, item int, quantity int, ytd int, orders int, remote_orders int, dist text, data text,
    PRIMARY KEY (w, item)
) WITH (fillfactor = 85);

-- A whole order is the struct Order: a row of orders with its lines.

CREATE TYPE item_line AS (item int, supplier int, quantity int, amount bigint, delivered bigint, dist text);

CREATE VIEW whole_order AS
SELECT o.*, ARRAY(
    SELECT (item, supplier, quantity, amount, delivered, dist)::item_line
    FROM order_line WHERE w = o.w AND d = o.d AND order_id = o.id ORDER BY number
) AS lines
FROM orders o;

CREATE FUNCTION insert_order(o whole_order) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO orders VALUES (o.w, o.d, o.id, o.customer, o.entered, o.carrier, o.line_count, o.all_local);
    INSERT INTO order_line SELECT o.w, o.d, o.id, l.* FROM unnest(o.lines) WITH ORDINALITY l;
END $$;
