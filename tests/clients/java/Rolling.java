// The worker for Jedis and Lettuce. tests/clients/rolling/load.py describes the arguments and the lines.

import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisURI;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.function.BiConsumer;
import java.util.function.BiPredicate;
import java.util.logging.LogManager;
import java.util.stream.Collectors;
import redis.clients.jedis.ClusterCommandObjects;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisProtocol;

public class Rolling {
    record Library(BiConsumer<String, String> write, BiPredicate<String, String> read) {
        String outcome(String operation, String key, String member) {
            try {
                if (operation.equals("read")) return read.test(key, member) ? "ok" : "stale";
                write.accept(key, member);
                return "ok";
            } catch (RuntimeException error) {
                return error.getClass().getSimpleName() + ": " + String.valueOf(error.getMessage()).replace('\n', ' ');
            }
        }
    }

    static Library jedis(List<Integer> ports) {
        var client = redis.clients.jedis.RedisClusterClient.builder()
                .nodes(ports.stream().map(port -> new HostAndPort("127.0.0.1", port)).collect(Collectors.toSet()))
                .clientConfig(DefaultJedisClientConfig.builder().readOnlyForRedisClusterReplicas().build())
                .build();
        var commands = new ClusterCommandObjects(RedisProtocol.RESP2);
        return new Library(client::sadd, (key, member) -> client.executeCommandToReplica(commands.sismember(key, member)));
    }

    static Library lettuce(List<Integer> ports) {
        var seeds = ports.stream().map(port -> RedisURI.create("127.0.0.1", port)).toList();
        var connection = io.lettuce.core.cluster.RedisClusterClient.create(seeds).connect();
        connection.setReadFrom(ReadFrom.REPLICA_PREFERRED);
        return new Library(connection.sync()::sadd, connection.sync()::sismember);
    }

    /** The libraries' threads would keep the process alive. */
    public static void main(String[] args) {
        LogManager.getLogManager().reset();
        try {
            var ports = Arrays.stream(args).skip(1).map(Integer::valueOf).toList();
            var library = args[0].equals("Jedis") ? jedis(ports) : lettuce(ports);
            var threads = Executors.newCachedThreadPool();
            for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
                String[] words = lines.nextLine().split(" ");
                threads.execute(() -> System.out.println(words[1] + " " + library.outcome(words[0], words[1], words[2])));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
