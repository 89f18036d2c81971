// The worker for go-redis. tests/clients/rolling/load.py describes the arguments and the lines.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

func outcome(client *redis.ClusterClient, operation, key, member string) string {
	var err error
	isCurrent := true
	if operation == "write" {
		err = client.SAdd(context.Background(), key, member).Err()
	} else {
		isCurrent, err = client.SIsMember(context.Background(), key, member).Result()
	}
	if err != nil {
		return err.Error()
	}
	if !isCurrent {
		return "stale"
	}
	return "ok"
}

func main() {
	logging.Disable()
	options := redis.ClusterOptions{ReadOnly: true}
	for _, port := range os.Args[2:] {
		options.Addrs = append(options.Addrs, "127.0.0.1:"+port)
	}
	client := redis.NewClusterClient(&options)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		go func() { fmt.Println(words[1], outcome(client, words[0], words[1], words[2])) }()
	}
}
