package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import org.hibernate.engine.transaction.jta.platform.spi.JtaPlatform;
import org.hibernate.engine.transaction.jta.platform.spi.JtaPlatformProvider;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.InstantiationAwareBeanPostProcessor;
import org.springframework.orm.jpa.AbstractEntityManagerFactoryBean;

/** Gives every Hibernate factory decree's JTA platform. A factory may name that of another manager, or rely on Hibernate to detect one. */
final class HibernateSetup implements InstantiationAwareBeanPostProcessor {
    /** The outermost bean that the thread is creating. Hibernate's detection is global, but a process can have several contexts. */
    private static final ThreadLocal<Creation> CREATION = new ThreadLocal<>();

    private final ConfigurableListableBeanFactory beans;

    private record Creation(ConfigurableListableBeanFactory beans, String name) {
        static Creation current() {
            Creation creation = CREATION.get();
            return creation != null && creation.beans.isCurrentlyInCreation(creation.name) ? creation : null;
        }
    }

    HibernateSetup(ConfigurableListableBeanFactory beans) {
        this.beans = beans;
    }

    @Override
    public Object postProcessBeforeInstantiation(Class<?> type, String name) {
        if (Creation.current() == null) {
            CREATION.set(new Creation(beans, name));
        }
        return null;
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof AbstractEntityManagerFactoryBean factory) {
            factory.getJpaPropertyMap().put("hibernate.transaction.jta.platform", platform(beans));
        }
        return bean;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (new Creation(beans, name).equals(CREATION.get())) {
            CREATION.remove();
        }
        return bean;
    }

    private static JtaPlatform platform(ConfigurableListableBeanFactory beans) {
        return new HibernatePlatform(beans.getBean(DecreeTransactionManager.class));
    }

    /** Hibernate loads this as a service. It serves the factories that a bean builds by hand, which no post-processor sees in time. */
    public static final class Provider implements JtaPlatformProvider {
        @Override
        public JtaPlatform getProvidedJtaPlatform() {
            Creation creation = Creation.current();
            return creation == null ? null : platform(creation.beans);
        }
    }
}
