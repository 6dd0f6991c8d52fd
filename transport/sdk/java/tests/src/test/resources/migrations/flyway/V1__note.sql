ALTER TABLE item ADD note varchar(200);
