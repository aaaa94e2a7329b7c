// ../drivers.py describes this program.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
)

var variant, address, fence, update, resource = os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]

func main() {
	connect := withSQL
	if variant == "pgxpool" {
		connect = withPool
	}
	pay := connect()
	for _, token := range []string{"34", "33", "35"} {
		if err := pay(token); err != nil {
			fmt.Println(err)
		} else {
			fmt.Println("done")
		}
	}
}

func withPool() func(string) error {
	ctx := context.Background()
	pool := must(pgxpool.New(ctx, address+"?target_session_attrs=primary"))
	return func(token string) error {
		must(0, pool.Ping(ctx))
		return pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{IsoLevel: pgx.Serializable}, func(tx pgx.Tx) error {
			batch := &pgx.Batch{}
			batch.Queue(fence, resource, token)
			batch.Queue(update)
			return tx.SendBatch(ctx, batch).Close()
		})
	}
}

func withSQL() func(string) error {
	source := address + "?sslmode=disable&target_session_attrs=read-write"
	if variant == "mysql" {
		source = "app:secret@tcp(" + must(url.Parse(address)).Host + ")/shop?maxAllowedPacket=0&charset=utf8mb4"
	}
	db := must(sql.Open(variant, source))
	return func(token string) error {
		must(0, db.Ping())
		tx := must(db.BeginTx(context.Background(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead}))
		defer tx.Rollback()
		if _, err := tx.Exec(fence, resource, token); err != nil {
			return err
		}
		must(tx.Exec(update))
		return tx.Commit()
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
