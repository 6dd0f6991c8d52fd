package io.github.decreetx.spring;

import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.beans.factory.support.SimpleInstantiationStrategy;
import org.springframework.util.Assert;

/** Finds the participant for each call of Spring Boot's XA wrappers, which get no name. */
final class XaBeans implements SmartInitializingSingleton {
    private final String prefix;
    private final Map<String, XaProperties.Resource> resources;
    private final ConfigurableListableBeanFactory beans;
    private final boolean testMode;
    private final Set<String> claimed = ConcurrentHashMap.newKeySet();

    XaBeans(String prefix, Map<String, XaProperties.Resource> resources, ConfigurableListableBeanFactory beans, boolean testMode) {
        this.prefix = prefix;
        this.resources = resources;
        this.beans = beans;
        this.testMode = testMode;
    }

    /** Returns the participant of the bean that this thread is creating. */
    String claim() {
        Method method = SimpleInstantiationStrategy.getCurrentlyInvokedFactoryMethod();
        Assert.state(method != null, "Call the XA wrapper in a @Bean method, and name that bean in " + prefix + ".NAME.bean.");
        List<String> names = resources.keySet().stream().filter(name -> isCreating(method, resources.get(name).bean())).toList();
        Assert.state(names.size() == 1, "The @Bean method \"" + method.getName() + "\" wraps an XA resource, so exactly one property "
                + prefix + ".NAME.bean must name its bean. The participants and their beans are " + resources + ".");
        Assert.state(claimed.add(names.get(0)),
                "The @Bean method \"" + method.getName() + "\" wraps a second XA resource. Give each resource its own singleton bean.");
        return names.get(0);
    }

    private boolean isCreating(Method method, String bean) {
        return Stream.concat(Stream.of(bean), Stream.of(beans.getAliases(bean))).anyMatch(beans::isCurrentlyInCreation)
                && beans.getMergedBeanDefinition(bean) instanceof RootBeanDefinition definition && definition.isFactoryMethod(method);
    }

    /** Also creates lazy beans, because recovery must not wait for their first use. */
    @Override
    public void afterSingletonsInstantiated() {
        resources.forEach((name, resource) -> {
            if (testMode && !beans.containsBean(resource.bean())) {
                return; // A test can load a part of the application.
            }
            String setting = prefix + "." + name + ".bean is \"" + resource.bean() + "\", but ";
            Assert.state(beans.containsBean(resource.bean()), setting + "there is no such bean.");
            beans.getBean(resource.bean());
            Assert.state(claimed.contains(name), setting + "that bean would stay outside transactions. "
                    + "Create it with Spring Boot's XADataSourceWrapper or XAConnectionFactoryWrapper.");
        });
    }
}
