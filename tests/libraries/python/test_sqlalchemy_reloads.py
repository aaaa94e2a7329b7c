"""Under the advised set-up, what the work loads is fresh, although its session has it from before the lock."""

import contextvars

import pytest
import sqlalchemy as sa
from comparison import only_second
from fencegate import LockNotTakenError, UsageError
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Session,
    joinedload,
    load_only,
    mapped_column,
    relationship,
    selectinload,
)
from sqlalchemy.util import greenlet_spawn
from sqlalchemy_engines import Order, Payment

pytestmark = [only_second, pytest.mark.filterwarnings("error")]
LOADS = {
    "get": lambda session, number: session.get(Order, number),
    "select": lambda session, number: session.scalar(sa.select(Order).filter_by(id=number)),
    "query": lambda session, number: session.query(Order).filter_by(id=number).one(),
    "some columns": lambda session, number: session.scalar(sa.select(Order).filter_by(id=number).options(load_only(Order.id))),
    "join": lambda session, number: session.query(Order).filter_by(id=number).options(joinedload(Order.payments)).one(),
    "selectin": lambda session, number: session.query(Order).filter_by(id=number).options(selectinload(Order.payments)).one(),
    "reference": lambda session, number: session.query(Payment).filter_by(order_id=number, amount=100).one().order,
}


class Base(DeclarativeBase):
    pass


class VersionedPayment(Base):
    __table__ = Payment.__table__
    __mapper_args__ = {"version_id_col": Payment.__table__.c.amount}  # noqa: RUF012


class Person(Base):
    __tablename__ = "people"
    id = mapped_column(sa.Integer, primary_key=True)
    boss_id = mapped_column(sa.ForeignKey("people.id"))
    points = mapped_column(sa.Integer, default=0)
    notes = mapped_column(MutableDict.as_mutable(sa.JSON), default=dict)
    boss = relationship("Person", remote_side=[id], back_populates="staff")
    staff = relationship("Person", back_populates="boss")


@pytest.fixture
def store(engines):
    return engines.store


@pytest.fixture
def session(engines, loop):
    session = Session(engines["pass"].execution_options(isolation_level="REPEATABLE READ"), expire_on_commit=False)
    yield session
    loop.run_until_complete(greenlet_spawn(session.close))


def add_payment(row, amount):
    row.world.sql(row.store, f"INSERT INTO payments (order_id, status, amount) VALUES ({row.id}, 'new', {amount})")


@pytest.mark.parametrize("load", LOADS)
def test_each_way_to_load_gives_the_new_row_and_its_relationships(fences, engines, session, row, load):
    add_payment(row, 1)
    order = session.get(Order, row.id)
    [payment] = order.payments
    row.take_over()
    add_payment(row, 100)
    row.world.sql(row.store, f"UPDATE payments SET status = 'paid' WHERE id = {payment.id}")
    with fences.transaction(row.name, using=session):
        assert order.paid == 0
        assert LOADS[load](session, row.id) is order
        assert (vars(order)["paid"], [each.amount for each in vars(order)["payments"]], vars(payment)["status"]) == (100, [1, 100], "paid")
        order.paid += 1
    assert row.paid == 101


def test_only_the_objects_that_the_work_meets_cost_a_query(fences, engines, session, row, other):
    statements = []
    kept = session.scalars(sa.select(Order).where(Order.id.in_([row.id, other.id]))).all()
    with fences.transaction(row.name, using=session):
        sa.event.listen(session.connection(), "before_cursor_execute", lambda *event: statements.append(event[2]))
        assert session.get(Order, row.id) is session.get(Order, row.id) in kept
    assert len(statements) == 1


@pytest.mark.parametrize("origin", ["result", "closed session", "other context", "earlier call"])
def test_object_of_any_origin_is_loaded_again(fences, engines, session, row, origin):
    query = sa.select(Order).filter_by(id=row.id)
    result = session.scalars(query) if origin == "result" else None
    if origin == "closed session":
        order = session.scalar(query)
        session.close()
    elif origin == "other context":
        order = contextvars.Context().run(session.scalar, query)
    elif origin == "earlier call":
        with fences.hold(row.name):
            order = session.scalar(query)
    row.take_over()
    with fences.hold(row.name):
        order = result.one() if result else order
        session.add(order)
        session.get(Order, row.id).paid += 1
        session.commit()
    assert row.paid == 101


def test_retry_after_a_busy_lock_does_not_repeat_an_unsaved_change(world, fences, engines, session, row, other):
    order = session.get(Order, row.id)
    world.redis.set(other.name, "busy")
    with pytest.raises(LockNotTakenError), fences.hold(row.name):
        session.get(Order, row.id).paid += 1
        with fences.hold(other.name, wait=0):
            pass
    with fences.transaction(row.name, using=session):
        session.get(Order, row.id).paid += 1
    assert order.paid == row.paid == 1


@pytest.mark.parametrize("link", ["saved", "unsaved", "new"])
def test_objects_that_a_reloaded_one_leads_to_are_fresh(fences, engines, session, row, link):
    boss = Person()
    clerk = Person(boss=boss if link == "saved" else None)
    session.add_all([boss, clerk])
    session.commit()
    row.world.sql(row.store, f"UPDATE people SET points = 5 WHERE id = {boss.id}")
    if link == "unsaved":
        clerk.boss = boss
    with fences.transaction(row.name, using=session):
        if link == "new":
            session.add(clerk := Person(boss=boss))
            session.flush()
        session.get(Person, clerk.id).boss.points += 1
    assert boss.points == 6


def test_values_in_the_works_variables_stay_valid_and_nothing_is_flushed_early(fences, engines, session, row):
    boss = Person(staff=[Person()], notes={"a": 0})
    session.add(boss)
    session.commit()
    with fences.transaction(row.name, using=session):
        notes, staff = boss.notes, boss.staff
        session.add(unfinished := Person())
        session.get(Person, boss.id)
        assert unfinished.id is None
        notes["b"] = 1
        staff.append(unfinished)
    session.expire_all()
    assert (boss.notes, len(boss.staff)) == ({"a": 0, "b": 1}, 2)


def test_assignment_of_the_same_value_expires_nothing(fences, engines, session, row):
    order = session.get(Order, row.id)
    order.paid = 0
    with fences.transaction(row.name, using=session):
        pass
    assert "paid" in vars(order)


@pytest.mark.parametrize("streams", [False, True])
def test_query_that_meets_many_objects_needs_few_statements(fences, engines, session, row, streams):
    boss = Person(staff=[Person(staff=[]) for _ in range(60)])
    session.add(boss)
    session.commit()
    staff = list(boss.staff)
    for each in staff:
        session.expire(each, ["boss"])
    row.world.sql(row.store, f"UPDATE people SET points = 5 WHERE boss_id = {boss.id}")
    statements = []
    with fences.transaction(row.name, using=session):
        sa.event.listen(session.connection(), "before_cursor_execute", lambda *event: statements.append(event[2]))
        query = sa.select(Person).filter_by(boss_id=boss.id).execution_options(yield_per=7 if streams else None)
        assert [each.points for each in session.scalars(query)] == [5] * 60
    assert len(statements) < 30


def test_deleted_row_is_not_found(fences, engines, session, row):
    add_payment(row, 1)
    payment = session.query(Payment).filter_by(order_id=row.id).one()
    number = payment.id
    row.world.sql(row.store, f"DELETE FROM payments WHERE id = {number}")
    with fences.hold(row.name):
        assert session.get(Payment, number) is None
    assert payment.amount == 1


def test_change_of_an_old_version_still_fails_the_applications_check(fences, engines, session, row):
    add_payment(row, 1)
    payment = session.query(VersionedPayment).filter_by(order_id=row.id).one()
    row.world.sql(row.store, f"UPDATE payments SET amount = 2 WHERE id = {payment.id}")
    with pytest.raises(sa.orm.exc.StaleDataError), fences.transaction(row.name, using=session):
        payment.status = "paid"
        session.get(VersionedPayment, payment.id)


@pytest.mark.parametrize("has_written", [False, True])
def test_transaction_of_another_session_stays_open_but_takes_no_work(fences, engines, row, has_written):
    with Session(engines["pass"]) as chunk, Session(engines["pass"]) as writer, chunk.begin():
        chunk.add(Payment(order_id=row.id))
        if has_written:
            chunk.flush()
        with fences.transaction(row.name, using=writer):
            writer.get(Order, row.id).paid += 1
        if has_written:
            with pytest.raises(UsageError, match="before the lock"), fences.transaction(row.name, using=writer):
                chunk.get(Order, row.id)
    with chunk.begin(), pytest.raises(UsageError, match="before the lock"), fences.transaction(row.name, using=writer):
        chunk.get(Order, row.id)
    assert (row.paid, len(row.world.sql(row.store, f"SELECT id FROM payments WHERE order_id = {row.id}"))) == (1, 1)
