// A job with mongo-driver. ../../store.py describes the verbs.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
)

func main() {
	ctx := context.Background()
	client := must(mongo.Connect(options.Client().ApplyURI(os.ExpandEnv("mongodb://$ADDRESS/?$OPTIONS"))))
	orders := client.Database("shop").Collection(os.Args[2])
	switch os.Args[1] {
	case "work":
		work(ctx, client, orders)
	case "write":
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			must(orders.InsertOne(ctx, bson.M{"record": lines.Text()}))
			fmt.Println(lines.Text())
		}
	default:
		var found []struct{ Record string }
		check(must(orders.Find(ctx, bson.M{})).All(ctx, &found))
		for _, order := range found {
			fmt.Println(order.Record)
		}
	}
	check(client.Disconnect(ctx))
}

func work(ctx context.Context, client *mongo.Client, orders *mongo.Collection) {
	must(orders.Indexes().CreateOne(ctx, mongo.IndexModel{Keys: bson.M{"customer": 1}}))
	var batch []bson.M
	for n := range 500 {
		batch = append(batch, bson.M{"_id": n, "customer": n % 7, "total": n})
	}
	must(orders.InsertMany(ctx, batch))
	fmt.Println(must(orders.UpdateMany(ctx, bson.M{"customer": 3}, bson.M{"$inc": bson.M{"total": 1000}})).ModifiedCount)
	session := must(client.StartSession())
	defer session.EndSession(ctx)
	must(session.WithTransaction(ctx, func(ctx context.Context) (any, error) {
		return orders.DeleteMany(ctx, bson.M{"customer": 5})
	}))
	secondary := orders.Clone(options.Collection().SetReadPreference(readpref.Secondary()))
	sorted := options.Find().SetSort(bson.M{"_id": 1}).SetBatchSize(50)
	var found []struct{ Customer, Total int }
	check(must(secondary.Find(mongo.NewSessionContext(ctx, session), bson.M{}, sorted)).All(ctx, &found))
	for _, order := range found {
		fmt.Println(order)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
