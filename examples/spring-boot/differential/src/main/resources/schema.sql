create table book (id bigint primary key, title varchar(80), price decimal(8, 2), published timestamp);
insert into book values (1, 'Emma', 7.50, '2020-01-01'), (2, 'Dracula', 9.00, '2022-01-01'), (3, 'Ulysses', 12.10, '2024-01-01');

create table account (name varchar(80) primary key, locked boolean);
insert into account values ('ada', false), ('bob', false), ('eve', true);
