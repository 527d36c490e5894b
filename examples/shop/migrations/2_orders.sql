CREATE TABLE orders (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    product bigint NOT NULL REFERENCES products,
    placed_at timestamptz NOT NULL DEFAULT now()
);
