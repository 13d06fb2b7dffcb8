-- Each transaction is one call at READ COMMITTED. The types have the fields of the structs in database.go.

CREATE TYPE who AS (w int, d int, id int, last text);
CREATE TYPE supply AS (quantity int, original bool);
CREATE TYPE confirmation AS (id int, warehouse_tax bigint, district_tax bigint, last text, credit text, discount bigint, supplies supply[]);
CREATE TYPE payment AS (payer who, w int, d int, date bigint, amount bigint, data text);
CREATE TYPE receipt AS (warehouse_address text, district_address text, payer customer);
CREATE TYPE status AS (first text, middle text, last text, balance bigint, latest whole_order);

CREATE FUNCTION find_customer(sought who) RETURNS int LANGUAGE plpgsql STABLE AS $$
DECLARE
    ids int[];
BEGIN
    IF sought.id <> 0 THEN
        RETURN sought.id;
    END IF;
    ids := ARRAY(SELECT id FROM customer WHERE w = sought.w AND d = sought.d AND last = sought.last ORDER BY first);
    RETURN ids[(cardinality(ids) + 1) / 2];
END $$;

-- The lines are sorted, so orders cannot deadlock. An unknown item raises no_data_found.
CREATE FUNCTION enter_order(o whole_order, OUT c confirmation) LANGUAGE plpgsql AS $$
DECLARE
    l item_line;
    s supply;
    supplies supply[];
BEGIN
    SELECT tax INTO STRICT c.warehouse_tax FROM warehouse WHERE w = o.w;
    SELECT last, credit, discount INTO STRICT c.last, c.credit, c.discount FROM customer WHERE w = o.w AND d = o.d AND id = o.customer;
    UPDATE district SET next_order = next_order + 1 WHERE w = o.w AND d = o.d
    RETURNING next_order - 1, tax INTO STRICT o.id, c.district_tax;
    PERFORM insert_order(o);
    INSERT INTO new_order VALUES (o.w, o.d, o.id);
    FOREACH l IN ARRAY o.lines LOOP
        UPDATE stock SET
            quantity = quantity - l.quantity + CASE WHEN quantity - l.quantity < 10 THEN 91 ELSE 0 END,
            ytd = ytd + l.quantity,
            orders = orders + 1,
            remote_orders = remote_orders + (w <> o.w)::int
        WHERE w = l.supplier AND item = l.item
        RETURNING quantity, data LIKE '%ORIGINAL%' INTO STRICT s;
        supplies := supplies || s;
    END LOOP;
    c.id := o.id;
    c.supplies := supplies;
END $$;

-- The busiest row comes last, so that it is locked for the shortest time.
CREATE FUNCTION pay(p payment, OUT r receipt) LANGUAGE plpgsql AS $$
DECLARE
    payer_id int := find_customer(p.payer);
    c customer;
BEGIN
    UPDATE customer SET
        balance = balance - p.amount,
        ytd = ytd + p.amount,
        payments = payments + 1,
        data = CASE credit WHEN 'BC' THEN left(concat_ws(' ', id, d, w, p.d, p.w, p.amount, data), 500) ELSE data END
    WHERE w = (p.payer).w AND d = (p.payer).d AND id = payer_id
    RETURNING * INTO STRICT c;
    c.data := CASE c.credit WHEN 'BC' THEN left(c.data, 200) ELSE '' END;
    r.payer := c;
    INSERT INTO history VALUES (c.w, c.d, c.id, p.w, p.d, p.date, p.amount, p.data);
    UPDATE district SET ytd = ytd + p.amount WHERE w = p.w AND d = p.d RETURNING address INTO STRICT r.district_address;
    UPDATE warehouse SET ytd = ytd + p.amount WHERE w = p.w RETURNING address INTO STRICT r.warehouse_address;
END $$;

-- A stable function reads from one snapshot.
CREATE FUNCTION order_status(buyer who, OUT s status) LANGUAGE plpgsql STABLE AS $$
BEGIN
    buyer.id := find_customer(buyer);
    SELECT first, middle, last, balance INTO STRICT s.first, s.middle, s.last, s.balance
    FROM customer WHERE w = buyer.w AND d = buyer.d AND id = buyer.id;
    s.latest := (SELECT o FROM whole_order o WHERE w = buyer.w AND d = buyer.d AND customer = buyer.id ORDER BY id DESC LIMIT 1);
END $$;

CREATE FUNCTION deliver(at_w int, by_carrier int, on_date bigint, OUT ids int[]) LANGUAGE plpgsql AS $$
DECLARE
    oldest int;
    buyer int;
    total bigint;
BEGIN
    FOR at_d IN 1 .. 10 LOOP
        SELECT id INTO oldest FROM new_order WHERE w = at_w AND d = at_d ORDER BY id LIMIT 1 FOR UPDATE;
        ids[at_d] := coalesce(oldest, 0);
        CONTINUE WHEN oldest IS NULL;
        DELETE FROM new_order WHERE w = at_w AND d = at_d AND id = oldest;
        UPDATE orders SET carrier = by_carrier WHERE w = at_w AND d = at_d AND id = oldest RETURNING customer INTO STRICT buyer;
        WITH lines AS (UPDATE order_line SET delivered = on_date WHERE w = at_w AND d = at_d AND order_id = oldest RETURNING amount)
        SELECT sum(amount) INTO total FROM lines;
        UPDATE customer SET balance = balance + total, deliveries = deliveries + 1 WHERE w = at_w AND d = at_d AND id = buyer;
    END LOOP;
END $$;

CREATE FUNCTION stock_level(at_w int, at_d int, threshold int) RETURNS int LANGUAGE plpgsql STABLE AS $$
DECLARE
    next_id int := (SELECT next_order FROM district WHERE w = at_w AND d = at_d);
    items int[] := ARRAY(SELECT item FROM order_line WHERE w = at_w AND d = at_d AND order_id BETWEEN next_id - 20 AND next_id - 1);
BEGIN
    RETURN (SELECT count(*) FROM stock WHERE w = at_w AND item = ANY (items) AND quantity < threshold);
END $$;
