CREATE TABLE orders (id bigint AUTO_INCREMENT PRIMARY KEY, paid bigint NOT NULL);
INSERT INTO orders (paid) VALUES (5);
