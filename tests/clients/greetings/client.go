// Connects with go-redis. record.py describes the arguments and the steps.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/redis/go-redis/v9"
)

func get(client *redis.Client) {
	if err := client.Get(context.Background(), "key").Err(); err != nil && err != redis.Nil {
		log.Fatal(err)
	}
}

func main() {
	options := redis.Options{Addr: "127.0.0.1:" + os.Args[2]}
	if len(os.Args) > 3 {
		options.Username, options.Password, options.ClientName = os.Args[3], os.Args[4], os.Args[5]
	}
	client := redis.NewClient(&options)
	get(client)
	fmt.Println("connected")
	if _, err := io.ReadAll(os.Stdin); err != nil {
		log.Fatal(err)
	}
	get(client)
}
