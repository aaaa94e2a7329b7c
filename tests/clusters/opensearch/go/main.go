// A job with opensearch-go. ../../store.py describes the verbs.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/opensearch-project/opensearch-go/v5"
	api "github.com/opensearch-project/opensearch-go/v5/opensearchapi"
)

func main() {
	ctx, index := context.Background(), os.Args[2]
	// With its router, the client still writes to the first address after it has found the nodes.
	os.Setenv("OPENSEARCH_GO_ROUTER", "false")
	client := must(api.NewClient(api.Config{Client: opensearch.Config{
		Addresses:             []string{os.ExpandEnv("http://$ADDRESS")},
		DiscoverNodesInterval: 2 * time.Second,
	}}))
	// The client stays with its first address until it takes the discovered nodes for alive.
	for must(client.Client.Metrics()).LiveConnections < 2 {
		time.Sleep(100 * time.Millisecond)
	}
	switch os.Args[1] {
	case "work":
		work(ctx, client, index)
	case "write":
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			request := api.IndexReq{Index: index, ID: lines.Text(), Body: strings.NewReader(`{"total":1}`)}
			fmt.Println(must(client.Document.Index(ctx, request)).ID)
		}
	default:
		for _, hit := range search(ctx, client, index) {
			fmt.Println(*hit.ID)
		}
	}
}

func work(ctx context.Context, client *api.Client, index string) {
	var batch strings.Builder
	for n := range 200 {
		fmt.Fprintf(&batch, "{\"index\":{\"_id\":%d}}\n{\"total\":%d}\n", n, n)
	}
	fmt.Println(must(client.Bulk(ctx, api.BulkReq{Index: index, Body: strings.NewReader(batch.String())})).Errors)
	change := strings.NewReader(`{"doc":{"total":1000}}`)
	fmt.Println(must(client.Update(ctx, api.UpdateReq{Index: index, ID: "3", BodyReader: change})).Result)
	fmt.Println(must(client.Document.Delete(ctx, api.DeleteReq{Index: index, ID: "5"})).Result)
	for _, hit := range search(ctx, client, index) {
		fmt.Println(*hit.ID, string(hit.Source))
	}
}

func search(ctx context.Context, client *api.Client, index string) []api.SearchHit {
	must(client.Indices.Refresh(ctx, &api.IndicesRefreshReq{Indices: []string{index}}))
	query := strings.NewReader(`{"size":10000,"sort":"total"}`)
	return must(client.Search(ctx, &api.SearchReq{Indices: []string{index}, BodyReader: query})).Hits.Hits
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
