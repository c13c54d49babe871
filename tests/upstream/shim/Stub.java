package shim;

import java.lang.reflect.Field;
import javassist.util.proxy.Proxy;
import javassist.util.proxy.ProxyFactory;
import sun.misc.Unsafe;

/** Instances of Kafka's classes and interfaces that are made without a constructor, and have only some methods. */
final class Stub {
    /** The result of a method that the stub does not have. The case that called it is skipped. */
    static final Object MISSING = new Object();

    interface Methods {
        Object call(String name, Object[] arguments) throws Exception;
    }

    static <T> T of(Class<T> type, Methods methods) {
        Proxy stub = allocate(type);
        stub.setHandler((self, method, original, arguments) -> {
            Object result = switch (method.getName()) {
                case "finalize" -> null;
                case "toString" -> type.getSimpleName();
                case "hashCode" -> System.identityHashCode(self);
                case "equals" -> self == arguments[0];
                default -> methods.call(method.getName(), arguments);
            };
            if (result == MISSING) throw Shim.skip("internals: " + type.getSimpleName() + "." + method.getName());
            return result;
        });
        return type.cast(stub);
    }

    private static Proxy allocate(Class<?> type) {
        ProxyFactory factory = new ProxyFactory();
        if (type.isInterface()) {
            factory.setInterfaces(new Class<?>[] {type});
        } else {
            factory.setSuperclass(type);
        }

        try {
            Field unsafe = Unsafe.class.getDeclaredField("theUnsafe");
            unsafe.setAccessible(true);
            return (Proxy) ((Unsafe) unsafe.get(null)).allocateInstance(factory.createClass());
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }
}
