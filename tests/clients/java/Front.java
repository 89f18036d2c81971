// Jedis on one connection, which never resends. tests/system/privileged/three_hosts/front.rs describes the arguments and the lines.
import java.util.List;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;

public class Front {
    public static void main(String[] args) throws Exception {
        var config = DefaultJedisClientConfig.builder().user(args[1]).password(args[2]).database(1).socketTimeoutMillis(20_000).build();
        var client = new Jedis("127.0.0.1", Integer.parseInt(args[0]), config);
        var sha = client.scriptLoad("return redis.call('INCR', KEYS[1]) -- Jedis");
        long writes = 0;
        for (; System.in.available() == 0; writes += 3) {
            var transaction = client.multi();
            transaction.incr("jedis");
            transaction.evalsha(sha, 1, "jedis");
            var replies = List.of(transaction.exec(), client.incr("jedis"));
            if (!replies.equals(List.of(List.of(writes + 1, writes + 2), writes + 3))) {
                throw new AssertionError("after " + writes + " writes: " + replies);
            }
            if (writes == 0) {
                System.out.println("ready");
            }
            Thread.sleep(5);
        }
        System.out.println(writes + " writes, no error");
    }
}
