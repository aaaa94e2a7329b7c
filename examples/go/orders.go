// Package orders pays for an order under a lock in Redis, and sends the lock's token through fencegate.
package orders

import (
	"context"
	"crypto/rand"
	"database/sql"
	_ "embed"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

// Statements holds the SQL for one kind of database. Fence fails without a gate.
type Statements struct{ Fence, Read, Write string }

// Postgres suits PostgreSQL.
var Postgres = Statements{
	Fence: "SELECT set_config('fencegate.resource', $1, true), fencegate.set_config('fencegate.token', $2, true)",
	Read:  "SELECT paid FROM orders WHERE id = $1",
	Write: "UPDATE orders SET paid = $1 WHERE id = $2",
}

// MySQL suits MySQL and MariaDB.
var MySQL = Statements{
	Fence: "SET fencegate = ON, @fencing_resource = ?, @fencing_token = ?",
	Read:  "SELECT paid FROM orders WHERE id = ?",
	Write: "UPDATE orders SET paid = ? WHERE id = ?",
}

// Shop has the service's only pool, which connects to the gate.
type Shop struct {
	Pool  *sql.DB
	SQL   Statements
	Locks *redis.Client
}

// Pay adds the amount to the order.
func (shop Shop) Pay(ctx context.Context, order, amount int64) error {
	name := fmt.Sprintf("order/%d", order)
	return shop.Locked(ctx, name, func(token string) error {
		tx, err := shop.Pool.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, shop.SQL.Fence, name, token); err != nil {
			return err
		}
		var paid int64
		if err := tx.QueryRowContext(ctx, shop.SQL.Read, order).Scan(&paid); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, shop.SQL.Write, paid+amount, order); err != nil {
			return err
		}
		return tx.Commit()
	})
}

// Locked runs the work with the lock's token. The lock is not re-entrant: pass the token on to inner calls.
func (shop Shop) Locked(ctx context.Context, name string, work func(token string) error) error {
	owner := rand.Text()
	if err := shop.acquire(ctx, name, owner); err != nil {
		return err
	}
	// An error of the release would hide whether the work was committed. The lease ends by itself.
	defer release.Run(context.WithoutCancel(ctx), shop.Locks, []string{name}, owner)
	token, err := draw.Run(ctx, shop.Locks, []string{name, "fencing-token"}, owner).Text()
	if err != nil {
		return err
	}
	return work(token)
}

// acquire waits until it has the lock, or until the context ends.
func (shop Shop) acquire(ctx context.Context, name, owner string) error {
	for {
		taken, err := shop.Locks.SetNX(ctx, name, owner, 30*time.Second).Result()
		if taken || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
	}
}

var (
	//go:embed token.lua
	tokenScript string
	draw        = redis.NewScript(tokenScript)
	release     = redis.NewScript("return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])")
)
