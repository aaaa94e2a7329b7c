// Prints the token of a session at the URL in the first argument.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/lib/pq"
)

func main() {
	var token string
	db, err := sql.Open("postgres", os.Args[1])
	if err == nil {
		err = db.QueryRow("SHOW fencegate.token").Scan(&token)
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(token)
}
