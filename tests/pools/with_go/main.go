// Runs the recipe of examples/go in two goroutines. recipes.py describes the commands.
// in_go.py adds orders.Reach and isDocumented.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"strings"

	"example/orders"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

type pausesAt struct{}

type payment func(ctx context.Context, order, amount int64) error

type Order struct{ ID, Paid int64 }

func main() {
	resumed := make(chan bool)
	orders.Reach = func(ctx context.Context, point string) {
		if ctx.Value(pausesAt{}) == point {
			fmt.Println("paused")
			<-resumed
		}
	}
	shop, dialect := open()
	pay := shop.Pay
	if os.Args[1] == "gorm" {
		pay = withGorm(shop, must(gorm.Open(dialect, &gorm.Config{Logger: logger.Discard})))
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() == "resume" {
			resumed <- true
		} else if statement, found := strings.CutPrefix(lines.Text(), "unlocked "); found {
			_, err := shop.Pool.Exec(statement)
			report(err)
		} else {
			go work(pay, lines.Text())
		}
	}
}

func open() (orders.Shop, gorm.Dialector) {
	address := must(url.Parse(os.Getenv("DATABASE_URL")))
	locks := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS")})
	if address.Scheme == "postgres" {
		pool := must(sql.Open("pgx", address.String()))
		return orders.Shop{Pool: pool, SQL: orders.Postgres, Locks: locks}, postgres.New(postgres.Config{Conn: pool})
	}
	pool := must(sql.Open("mysql", fmt.Sprintf("%s@tcp(%s)%s", address.User, address.Host, address.Path)))
	return orders.Shop{Pool: pool, SQL: orders.MySQL, Locks: locks}, mysql.New(mysql.Config{Conn: pool})
}

// withGorm follows the example's README.
func withGorm(shop orders.Shop, db *gorm.DB) payment {
	return func(ctx context.Context, id, amount int64) error {
		name := fmt.Sprintf("order/%d", id)
		return shop.Locked(ctx, name, func(token string) error {
			return db.Transaction(func(tx *gorm.DB) error {
				if err := tx.Exec(shop.SQL.Fence, name, token).Error; err != nil {
					return err
				}
				var order Order
				if err := tx.First(&order, id).Error; err != nil {
					return err
				}
				orders.Reach(ctx, "read")
				order.Paid += amount
				defer orders.Reach(ctx, "written")
				return tx.Save(&order).Error
			})
		})
	}
}

func work(pay payment, line string) {
	var worker, point string
	var order, amount int64
	must(fmt.Sscan(line, &worker, &order, &amount, &point))
	report(pay(context.WithValue(context.Background(), pausesAt{}, point), order, amount))
}

func report(err error) {
	switch {
	case err == nil:
		fmt.Println("done")
	case isDocumented(err) && strings.Contains(err.Error(), "stale-token"):
		fmt.Println("refused")
	default:
		fmt.Printf("failed: %q\n", err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
