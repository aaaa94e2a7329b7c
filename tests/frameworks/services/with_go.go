// The shop in Go's standard library.
package main

import (
	"encoding/json"
	"encoding/xml"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
)

type order struct {
	ID int64 `json:"id" xml:"Body>Pay>OrderId"`
}

func main() {
	written, err := os.OpenFile(os.Getenv("WRITTEN"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		log.Fatal(err)
	}
	route := func(pattern string, read func(*http.Request) ([]order, error)) {
		http.HandleFunc(pattern, func(answer http.ResponseWriter, request *http.Request) {
			orders, err := read(request)
			if err != nil {
				http.Error(answer, err.Error(), http.StatusBadRequest)
				return
			}
			for _, one := range orders {
				fmt.Fprintf(written, "order/%d\n", one.ID)
			}
		})
	}
	field := func(request *http.Request) ([]order, error) { return parse(request.FormValue("id")) }
	route("POST /orders/update", field)
	route("/order.php", field)
	route("PUT /orders/{id}", func(request *http.Request) ([]order, error) { return parse(request.PathValue("id")) })
	route("POST /orders/batch", func(request *http.Request) ([]order, error) {
		var batch struct{ Orders []order }
		err := json.NewDecoder(request.Body).Decode(&batch)
		return batch.Orders, err
	})
	route("POST /refunds", func(request *http.Request) ([]order, error) { return decode(json.NewDecoder(request.Body)) })
	route("POST /soap", func(request *http.Request) ([]order, error) { return decode(xml.NewDecoder(request.Body)) })
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

func parse(text string) ([]order, error) {
	id, err := strconv.ParseInt(text, 10, 64)
	return []order{{id}}, err
}

func decode(decoder interface{ Decode(any) error }) ([]order, error) {
	var one order
	err := decoder.Decode(&one)
	return []order{one}, err
}
