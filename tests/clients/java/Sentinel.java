// The Sentinel clients of Jedis and Lettuce, side by side. tests/system/failover/sentinel/libraries.rs describes the arguments and the lines.

import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Scanner;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisSentinelPool;

public class Sentinel {
    static final String KEY = "sentinel:" + ProcessHandle.current().pid();
    static long last = 0;

    static void until(String what, BooleanSupplier check) throws InterruptedException {
        long deadline = System.nanoTime() + Duration.ofSeconds(45).toNanos();
        while (true) {
            RuntimeException why = null;
            try {
                if (check.getAsBoolean()) return;
            } catch (RuntimeException error) {
                why = error;
            }
            if (System.nanoTime() > deadline) throw new AssertionError(what, why);
            Thread.sleep(50);
        }
    }

    static boolean count(LongSupplier increment) {
        long value = increment.getAsLong();
        if (value <= last) throw new AssertionError(value + " after " + last);
        last = value;
        return true;
    }

    /** Jedis has no pool of replicas, so an application asks a Sentinel for them. */
    static boolean readsWithJedis(HostAndPort address) {
        try (Jedis sentinel = new Jedis(address)) {
            for (var entry : sentinel.sentinelReplicas("mymaster")) {
                if (entry.get("flags").contains("s_down")) continue;
                try (Jedis replica = new Jedis(entry.get("ip"), Integer.parseInt(entry.get("port")))) {
                    return String.valueOf(last).equals(replica.get(KEY));
                }
            }
            return false;
        }
    }

    static void follow(String[] args) throws InterruptedException {
        HostAndPort first = HostAndPort.from(args[0]), second = HostAndPort.from(args[1]);
        var pool = new JedisSentinelPool("mymaster", new LinkedHashSet<>(List.of(args)));
        var uri = RedisURI.Builder.sentinel(first.getHost(), first.getPort(), "mymaster")
                .withSentinel(second.getHost(), second.getPort())
                .withTimeout(Duration.ofSeconds(5))
                .build();
        var lettuce = MasterReplica.connect(RedisClient.create(), StringCodec.UTF8, uri);
        // This setting never falls back to the master.
        lettuce.setReadFrom(ReadFrom.REPLICA);

        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            if (!words[0].equals("down")) {
                until("Jedis finds the master", () -> pool.getCurrentHostMaster().getHost().equals(words[0]));
                until("Jedis writes", () -> {
                    try (Jedis jedis = pool.getResource()) {
                        return count(() -> jedis.incr(KEY));
                    }
                });
                until("Lettuce writes", () -> count(() -> lettuce.sync().incr(KEY)));
            }
            if (words.length > 1) {
                until("Jedis reads", () -> readsWithJedis(second));
                until("Lettuce reads", () -> {
                    String value = lettuce.sync().get(KEY);
                    return value != null && Long.parseLong(value) >= last;
                });
            }
            System.out.println("ok");
        }
    }

    /** The libraries' threads would keep the process alive. */
    public static void main(String[] args) {
        try {
            follow(args);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
