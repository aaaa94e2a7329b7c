package io.fencegate.tests;

/** The same tests with MariaDB. */
class HibernateMariadbIT extends HibernateIT {
    @Override
    Database database() {
        return Database.MARIADB;
    }
}
