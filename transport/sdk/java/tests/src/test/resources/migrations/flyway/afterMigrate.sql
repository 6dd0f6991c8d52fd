INSERT INTO item VALUES (0, 'callback');
