--liquibase formatted sql

--changeset shop:1
CREATE TABLE item (id bigint PRIMARY KEY, note varchar(200));
