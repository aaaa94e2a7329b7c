// Writes with the driver in the first argument to the URL in the second, and prints the session's token.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	var token string
	db, err := sql.Open(os.Args[1], os.Args[2])
	if err == nil {
		_, err = db.Exec("CREATE TEMP TABLE t (v int)")
	}
	if err == nil {
		err = db.QueryRow("SHOW fencegate.token").Scan(&token)
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(token)
}
